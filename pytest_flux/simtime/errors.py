"""The errors of virtual time."""


class ClockError(Exception):
    """The clock cannot be moved as far as requested."""

    __module__ = "pytest_flux"


class NothingDue(Exception):
    """Every thread is waiting without a timeout and the instance has nothing to do, so the test would hang."""

    __module__ = "pytest_flux.faults"
