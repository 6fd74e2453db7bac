"""The packages whose code stays in real time, even in a thread that follows the clock."""

DEBUGGERS = ("debugpy", "pydevd", "_pydevd_bundle", "_pydev_bundle")

TOOLS = (
    "_pytest",
    "pytest",
    "pytest_timeout",
    "pluggy",
    "xdist",
    "execnet",
    "hypothesis",
    "time_machine",
    *DEBUGGERS,
)
"""Packages that run the test or debug it. Their clocks, waits and threads stay in real time."""

_REAL = frozenset((*TOOLS, "pytest_flux"))

BINDINGS = "pytest_flux.embedded.bindings"
"""The one part of this package that uses virtual time: to the tested code, it is Flux's own Python bindings."""


def is_real(module: str) -> bool:
    """Whether the clocks of a module stay in real time."""
    return module.partition(".")[0] in _REAL and not module.startswith(BINDINGS)
