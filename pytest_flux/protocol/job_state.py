"""The states of a job, its results, and the events that lead from one to the next (RFC 21, "State Diagram")."""

from __future__ import annotations

from collections.abc import Mapping

from pytest_flux.protocol.errors import ProtocolError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.protocol.literals import JobState, ResultName

NEW, DEPEND, PRIORITY, SCHED, RUN, CLEANUP, INACTIVE = 1, 2, 4, 8, 16, 32, 64
PENDING = DEPEND | PRIORITY | SCHED
RUNNING = RUN | CLEANUP
ACTIVE = PENDING | RUNNING

_STATE_NAMES: dict[int, JobState] = {
    NEW: "NEW",
    DEPEND: "DEPEND",
    PRIORITY: "PRIORITY",
    SCHED: "SCHED",
    RUN: "RUN",
    CLEANUP: "CLEANUP",
    INACTIVE: "INACTIVE",
}
STATES: dict[str, int] = {name: value for value, name in _STATE_NAMES.items()}
_STATE_SHORT = {"N": NEW, "D": DEPEND, "P": PRIORITY, "S": SCHED, "R": RUN, "C": CLEANUP, "I": INACTIVE}
_STATE_GROUPS = {"PENDING": PENDING, "PD": PENDING, "RUNNING": RUNNING, "RU": RUNNING, "ACTIVE": ACTIVE, "A": ACTIVE}

COMPLETED, FAILED, CANCELED, TIMEOUT = 1, 2, 4, 8
_RESULT_NAMES: dict[int, ResultName] = {
    COMPLETED: "COMPLETED",
    FAILED: "FAILED",
    CANCELED: "CANCELED",
    TIMEOUT: "TIMEOUT",
}
RESULTS: dict[str, int] = {name: value for value, name in _RESULT_NAMES.items()}
_RESULT_SHORT = {"CD": COMPLETED, "F": FAILED, "CA": CANCELED, "TO": TIMEOUT}

FLAG_DEBUG, FLAG_WAITABLE, FLAG_NOVALIDATE = 2, 4, 8
SUBMISSION_FLAGS = {"debug": FLAG_DEBUG, "waitable": FLAG_WAITABLE, "novalidate": FLAG_NOVALIDATE}

URGENCY_MIN, URGENCY_HOLD, URGENCY_DEFAULT, URGENCY_EXPEDITE, URGENCY_MAX = 0, 0, 16, 31, 31
URGENCIES = {"hold": URGENCY_HOLD, "default": URGENCY_DEFAULT, "expedite": URGENCY_EXPEDITE}
PRIORITY_MIN, PRIORITY_MAX = 0, 4294967295

OUR_MOCK = "pytest-flux"
"""The key in ``exec.test`` that marks the mock jobs of this package, which guests may use too."""

NAMED_VARIABLES = "pytest-flux-named-variables"
"""Our system attribute for snapshots: the variables that a submission has set, although the submitter had them."""


class _Named(int):
    """A number that also equals its name, in any letter case. Flux's services answer ``16``; users write ``"RUN"``.

    JSON and f-strings show the number. An object has only one hash, and ours is that of the name, so that
    ``state in {"RUN"}`` works. To look one up in a set or dict of numbers, use ``int(state)``.
    """

    _names: Mapping[int, str] = {}

    def __eq__(self, other: object) -> bool:
        return self._names.get(int(self)) == other.upper() if isinstance(other, str) else int(self) == other

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self._names.get(int(self), int(self)))

    __str__ = int.__repr__

    def __repr__(self) -> str:
        return self._names.get(int(self), int.__repr__(self))


class State(_Named):
    """The state of a job, as `job-list` has it."""

    _names = _STATE_NAMES


class Result(_Named):
    """The result of a job, as `job-list` has it."""

    _names = _RESULT_NAMES


def with_names(job: dict[str, Any]) -> dict[str, Any]:
    """Replace a job's state and result by numbers that also compare equal to their names, such as ``"RUN"``."""
    for name, kind in (("state", State), ("result", Result)):
        if name in job:
            job[name] = kind(job[name])
    return job


def _number(value: int) -> int:
    return int(value) if isinstance(value, _Named) else value


def state_name(state: int) -> JobState:
    """The name of one state. Raises ProtocolError for an unknown number."""
    if _number(state) not in _STATE_NAMES:
        raise ProtocolError("not a job state", str(state))
    return _STATE_NAMES[int(state)]


def parse_state(name: str) -> int:
    """The number of a state, or the mask of a group such as ``pending``.

    Names may be long or short, in any letter case.
    """
    upper = name.upper()
    for table in (STATES, _STATE_SHORT, _STATE_GROUPS):
        if upper in table:
            return table[upper]
    raise ProtocolError("not a job state", repr(name[:40]))


def result_name(result: int) -> ResultName:
    """The name of a result. Raises ProtocolError for an unknown number."""
    if _number(result) not in _RESULT_NAMES:
        raise ProtocolError("not a job result", str(result))
    return _RESULT_NAMES[int(result)]


def parse_result(name: str) -> int:
    """The number of a result. Names may be long or short, in any letter case."""
    upper = name.upper()
    for table in (RESULTS, _RESULT_SHORT):
        if upper in table:
            return table[upper]
    raise ProtocolError("not a job result", repr(name[:40]))


_STEPS = {
    "depend": (DEPEND, PRIORITY),
    "priority": (PRIORITY, SCHED),
    "alloc": (SCHED, RUN),
    "finish": (RUN, CLEANUP),
    "clean": (CLEANUP, INACTIVE),
}


def next_state(state: int, event: str, context: dict[str, Any]) -> int:
    """The state after an event (RFC 21, "State Diagram"). As in flux-core, some events lead back to PRIORITY."""
    if event == "exception":
        fatal = context.get("severity") == 0 and state not in (NEW, INACTIVE)
        return CLEANUP if fatal else state
    if event in ("jobspec-update", "urgency", "flux-restart"):
        return PRIORITY if state == SCHED else state
    # Before flux-core 0.48, "submit" events had no version, and no "validate" event followed them.
    if event == "validate" or (event == "submit" and "version" not in context):
        return DEPEND
    before, after = _STEPS.get(event, (0, 0))
    return after if state == before else state


def job_result(succeeded: bool, exception: str | None) -> int:
    """The result of a job, by flux-core's rule. ``exception`` is the type of its most severe exception, if any."""
    if succeeded:
        return COMPLETED
    return {"cancel": CANCELED, "timeout": TIMEOUT}.get(exception or "", FAILED)
