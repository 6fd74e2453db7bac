"""The record of one launch of a stand-in program."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.client.hints import Hinting

if TYPE_CHECKING:
    from pytest_flux.instance.job import Job


class Call(Hinting):
    """One launch of a stand-in program. The tasks of a job with the same arguments and directory are one launch."""

    __module__ = "pytest_flux"

    argv: list[str]
    """The name of the program, followed by its arguments."""
    cwd: str
    """The working directory."""
    env: dict[str, str]
    """The environment. For a parallel launch, it is that of the task with the lowest rank."""
    # As in typeshed, Any stands for a None that the test need not check for: it knows where its program ran.
    job: Job | Any
    """The innermost job in which the program ran, or None if it ran outside of any job."""

    def __init__(self, argv: list[str], cwd: str, env: dict[str, str], job: Job | None) -> None:
        self.argv, self.cwd, self.env, self.job = argv, cwd, env, job
        self._read_stdin: Callable[[], bytes] = bytes

    @property
    def stdin(self) -> bytes:
        """The program's standard input. Waits for its end.

        Input from a file, a here-document or a pipeline is always recorded. Debuggers do not list this attribute,
        because reading it consumes the input.

        A stream that may never end, such as the input that ``flux run`` forwards, is read only if the program has
        ``reads_stdin=True`` or its function uses this attribute. Otherwise, RuntimeError is raised.
        """
        return self._read_stdin()

    def __dir__(self) -> list[str]:
        # Debuggers read every listed attribute. Reading stdin can block, or consume the input of a script.
        return [name for name in super().__dir__() if name != "stdin"]

    def __repr__(self) -> str:
        return f"<Call {shlex.join(self.argv)}{'' if self.job is None else f' in job {self.job}'}>"
