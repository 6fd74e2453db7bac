"""Run a program, such as ``flux-start``, on a pseudo-terminal."""

from __future__ import annotations

import os
import pty
import re
import select
import signal
import sys
import termios
import time
from pathlib import Path

from tests.launcher.sessions import DEADLINE

FLUX_START = [sys.executable, "-m", "pytest_flux.launcher.flux_start"]


class Terminal:
    """A program on a pseudo-terminal of its own, which it is the session leader of."""

    def __init__(self, directory: Path, command: list[str]) -> None:
        self.pid, self._master = pty.fork()
        if self.pid == 0:
            try:
                os.chdir(directory)
                os.environ["FLUX_EXEC_PATH_PREPEND"] = str(directory)
                os.execvp(command[0], command)
            finally:
                os._exit(127)
        self.output = b""
        self._status: int | None = None

    def expect(self, pattern: str, limit: float = DEADLINE) -> re.Match[bytes]:
        """Read until the pattern appears after what was expected before."""
        deadline = time.monotonic() + limit
        while True:
            match = re.search(pattern.encode(), self.output)
            if match:
                self.output = self.output[match.end() :]
                return match
            ready, _, _ = select.select([self._master], [], [], max(0.0, deadline - time.monotonic()))
            assert ready, f"no {pattern!r} in {self.output!r}"
            try:
                self.output += os.read(self._master, 65536)
            except OSError:
                raise AssertionError(f"the program ended without {pattern!r} in {self.output!r}") from None

    def type(self, keys: str) -> None:
        os.write(self._master, keys.encode())

    def settings(self) -> list[object]:
        return list(termios.tcgetattr(self._master))

    def wait(self) -> int:
        if self._status is None:
            self._status = os.waitpid(self.pid, 0)[1]
        return os.waitstatus_to_exitcode(self._status)

    def close(self) -> None:
        # Hangs up on what a failed test has left.
        os.close(self._master)
        if self._status is None:
            os.kill(self.pid, signal.SIGKILL)
            self.wait()
