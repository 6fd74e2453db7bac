"""The errors of virtual time."""

from __future__ import annotations

import errno

from pytest_flux.protocol.base_error import PytestFluxError

MOVE_THE_CLOCK = (
    "jobs, sleep and slow() faults need virtual time to pass. Wait inside `with flux_instance.clock.follow():` (with "
    "processes=True for a Python tool), call wait_all() or clock.advance() first, or use clock='auto'"
)


class ClockError(PytestFluxError):
    """The clock cannot be moved as far as requested."""

    __module__ = "pytest_flux"

    # Why run_until() has given up, for callers that word their own message.
    _reason = ""


class OutlivedError(ClockError):
    """The clock must not move, because a job with a Python process has outlived ``follow(processes=True)``."""


def clock_error(error: OSError) -> ClockError:
    """Convert an error with which the instance has answered a request about its clock."""
    return (OutlivedError if error.errno == errno.EDEADLK else ClockError)(getattr(error, "text", "") or str(error))


class NothingDue(PytestFluxError):
    """Every thread is waiting without a timeout and the instance has nothing to do, so the test would hang."""

    __module__ = "pytest_flux.faults"


class MovingClock:
    """Marks the errors that leave a with statement which moves the clock, so that no report advises moving it."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            vars(error)["_was_moving_flux_clock"] = True


def was_moving_clock(error: BaseException) -> bool:
    """Whether an error, or the one that has caused it, has the mark of :class:`MovingClock`."""
    return any("_was_moving_flux_clock" in vars(each) for each in (error, error.__context__) if each is not None)
