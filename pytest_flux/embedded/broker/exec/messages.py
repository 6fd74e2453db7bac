"""Messages between a job, on rank 0, and its shells.

``Execution`` sends commands to each shell, and gets reports from it. For the shell on rank 0, both are function
calls. For other shells, they are messages of the service ``job-shell``, which this module encodes and decodes:

* ``job-shell.start`` ``{id, userid, jobspec, R}`` starts a shell. The responses are the shell's reports, ``{report,
  particulars}``, until the shell has ended.
* ``job-shell.command`` ``{id, command, particulars}`` sends a command. There is no response.

The particulars are the fields of a report or command. flux-core has no such messages: its shells communicate with
each other by events and by requests to the leading shell (src/shell/svc.c), and with job-exec by their standard
output.
"""

from __future__ import annotations

import signal
from typing import Any, NamedTuple

from pytest_flux.protocol.errors import ProtocolError


class Ready(NamedTuple):
    """The shell is ready to start its tasks."""


class Running(NamedTuple):
    """The tasks have started. ``pids`` are their process ids, in the order of their ranks."""

    pids: list[int]


class OutputLines(NamedTuple):
    """Lines for ``guest.output``, with ``size`` bytes of a stream."""

    stream: str
    size: int
    text: str


class CreditRequest(NamedTuple):
    """The shell needs permission to send ``credits`` more output events (see output.py)."""

    credits: int


class TaskExit(NamedTuple):
    """The first task of the shell has ended. ``info`` is the context for the event ``shell.task-exit``."""

    info: dict[str, Any]


class TasksDone(NamedTuple):
    """All tasks of the shell have ended. The leading shell now waits for Finish."""


class PmiBarrier(NamedTuple):
    """The tasks of the shell have entered a PMI barrier. ``values`` has the keys that other shells may lack.

    The barrier of a ``group`` is complete when ``shells`` shells have entered it; 0 means all.
    """

    values: dict[str, str]
    group: str = ""
    shells: int = 0


class StdinData(NamedTuple):
    """A client has sent ``size`` bytes of input for tasks of the job (RFC 24)."""

    io: dict[str, Any]
    size: int


class ProctableRequest(NamedTuple):
    """A client has requested the job's process table."""


class ExceptionNote(NamedTuple):
    """A task has requested an exception that ends the job."""

    note: str


class GaveUp(NamedTuple):
    """The shell has failed. ``wait_status`` is that of the failed task, if there is one."""

    note: str
    wait_status: int | None


class Exited(NamedTuple):
    """The shell has ended with this wait status. This is its last report."""

    status: int


Report = (
    Ready
    | Running
    | OutputLines
    | CreditRequest
    | TaskExit
    | TasksDone
    | PmiBarrier
    | StdinData
    | ProctableRequest
    | ExceptionNote
    | GaveUp
    | Exited
)


class Run(NamedTuple):
    """Start the tasks, because all shells are ready."""


class Kill(NamedTuple):
    """Send a signal to all tasks."""

    signum: int


class Write(NamedTuple):
    """Write data to the standard input of tasks (RFC 24)."""

    io: dict[str, Any]


class Exchange(NamedTuple):
    """End a PMI barrier, because all its shells have entered it. ``values`` has the keys of their tasks."""

    values: dict[str, str]
    group: str = ""


class Proctable(NamedTuple):
    """Send the process table to the clients that have requested it (see placement.py)."""

    table: dict[str, Any]


class Log(NamedTuple):
    """Write a message to the job's output."""

    level: int
    message: str
    component: str


class Credit(NamedTuple):
    """Permission to send ``credits`` more output events."""

    credits: int


class Stored(NamedTuple):
    """Rank 0 has stored ``size`` characters of the shell's output."""

    size: int


class Die(NamedTuple):
    """Fail, and kill the tasks. The fields are those of ShellFailure."""

    text: str
    code: int = 1
    component: str = ""
    wait_status: int | None = None


class Finish(NamedTuple):
    """Exit, because all other shells have ended. Only the leading shell gets this command."""


class Destroy(NamedTuple):
    """Kill the tasks and end immediately, as a shell process would do if it got the signal ``signum``."""

    signum: int = signal.SIGKILL


Command = Run | Kill | Write | Exchange | Proctable | Log | Credit | Stored | Die | Finish | Destroy

_REPORTS: dict[str, type[Report]] = {
    "ready": Ready,
    "running": Running,
    "output": OutputLines,
    "credit-request": CreditRequest,
    "task-exit": TaskExit,
    "tasks-done": TasksDone,
    "pmi": PmiBarrier,
    "stdin": StdinData,
    "proctable-request": ProctableRequest,
    "raise": ExceptionNote,
    "die": GaveUp,
    "exit": Exited,
}
_COMMANDS: dict[str, type[Command]] = {
    "run": Run,
    "kill": Kill,
    "write": Write,
    "exchange": Exchange,
    "proctable": Proctable,
    "log": Log,
    "credit": Credit,
    "stored": Stored,
    "die": Die,
    "finish": Finish,
    "destroy": Destroy,
}
_NAMES = {kind: name for table in (_REPORTS, _COMMANDS) for name, kind in table.items()}


def encode_report(report: Report) -> dict[str, Any]:
    """Encode a report as the payload of a response to ``job-shell.start``."""
    return {"report": _NAMES[type(report)], "particulars": report._asdict()}


def decode_report(payload: dict[str, Any]) -> Report:
    """Decode a report from the payload of a response to ``job-shell.start``. Raises ProtocolError."""
    return _decode(_REPORTS, payload.get("report"), payload.get("particulars"))


def encode_command(job_id: int, command: Command) -> dict[str, Any]:
    """Encode a command as the payload of ``job-shell.command``."""
    return {"id": job_id, "command": _NAMES[type(command)], "particulars": command._asdict()}


def decode_command(payload: dict[str, Any]) -> Command:
    """Decode a command from the payload of ``job-shell.command``. Raises ProtocolError."""
    return _decode(_COMMANDS, payload.get("command"), payload.get("particulars"))


def _decode[T](table: dict[str, type[T]], name: object, particulars: object) -> T:
    kind = table.get(name) if isinstance(name, str) else None
    if kind is None or not isinstance(particulars, dict):
        raise ProtocolError("message between a job and its shell", str(name)[:40])
    try:
        return kind(**particulars)
    except TypeError:
        raise ProtocolError("message between a job and its shell is incomplete", str(name)) from None
