"""The sweeper: a process that cleans up after an instance if all its other processes were killed.

The sweeper is a shell with an empty environment, in a session of its own and without a parent, whose only connection
to us is a pipe. It reads lines, and sleeps until the pipe is closed. Only then does it execute Python, which kills
the remaining tasks and removes the run directory (`main`). That is necessary if the OOM killer or a user has killed
the front, the supervisor and the brokers together. Real brokers do not watch the launcher at all.

A waiting shell needs a few hundred kilobytes. A new Python would cost each instance 10 ms of CPU, and a forked one
would look like our other processes and be killed with them. PR_SET_PDEATHSIG reaches no grandchildren and removes no
directory. Shell commands cannot do the work, because they differ too much between systems: busybox's ``grep`` finds
nothing in an environment, and GNU's ``ls`` fails in gVisor.

Invariants:

* Only front and supervisor hold the writing end of the pipe. When the pipe ends, both are dead.
* At an orderly end of the session, the sweeper gets a line that ends it, and removes nothing. Otherwise it first
  waits a moment, because surviving brokers clean up faster and better.
* It kills only processes whose environment names the instance, in a variable that users do not set: FLUX_START_URI or
  FLUX_JOB_TMPDIR. FLUX_URI does not count, because users export it in their shells.
* It removes a directory only if that has the expected inode number, and spares a run directory that the next instance
  has taken.
* Nothing depends on it. If it cannot be started or is killed, everything else works.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Any

from pytest_flux.launcher.directories.leftovers import is_superseded
from pytest_flux.launcher.directories.rundir import Rundir, remove_leftovers
from pytest_flux.system import pipes
from pytest_flux.system.package import PACKAGE
from pytest_flux.system.posix_spawn import posix_spawn
from pytest_flux.system.unpatched import os, time

_SHELL = "/bin/sh"
_DISMISSAL = b"end\n"
# The inner shell reads lines until the pipe ends, then executes the command in its arguments, with the lines as
# further arguments. The outer shell exits at once. The pipe moves to descriptor 3, because background processes have
# /dev/null as standard input.
_SCRIPT = """\
cd /
exec 3<&0
(
    while IFS= read -r line; do
        [ "$line" = end ] && exit
        set -- "$@" "$line"
    done
    exec "$@"
) <&3 3<&- &
"""
# Import this package from its place, because it may not be installed. Then remove the place from the path: the files
# next to the package must not hide standard modules.
_PYTHON = (
    "import sys; sys.path.insert(0, {path!r}); import pytest_flux; del sys.path[0]; "
    "from pytest_flux.launcher.sweeper import main; main(sys.argv[1:])"
)
# Variables that Python may need to start.
_INHERITED = ("LD_LIBRARY_PATH", "PYTHONHOME")
_GRACE_PERIOD = 0.5
"""Seconds that surviving processes get to clean up first."""


class Sweeper:
    """A running sweeper. It acts when this process, and all processes that are forked from it later, have ended.

    Create it before becoming a subreaper, which would adopt it. ``may_fork`` must be false in the user's process,
    which may have threads and fork handlers.
    """

    def __init__(self, *, may_fork: bool = True) -> None:
        reader, self._pipe = os.pipe()
        environ = {name: os.environ[name] for name in _INHERITED if name in os.environ}
        command = (sys.executable, "-I", "-c", _PYTHON.format(path=os.path.dirname(PACKAGE)))
        argv = ["flux-sweeper", "-c", _SCRIPT, "flux-sweeper", *command]
        try:
            (_run_shell if may_fork else _run_shell_without_fork)(argv, environ, reader)
        except OSError:
            # Continue without a sweeper: there is no /bin/sh, or no process can be started.
            return
        finally:
            os.close(reader)

    def mark(self, rundir: str) -> None:
        """Tell the sweeper to kill the processes of the instance in this run directory."""
        if os.path.isabs(rundir):
            self._send_line(b"mark " + os.fsencode(rundir))

    def remove(self, directory: Rundir) -> None:
        """Tell the sweeper to remove this directory, or the session's files in it if it must be kept."""
        if directory.token:
            self._send_line(b"clear %s " % directory.token.encode() + os.fsencode(directory.location))
        for location, identity in directory.trees():
            self._send_line(b"remove %d %d " % identity + os.fsencode(location))
        if directory.is_new:
            self._send_line(b"rmdir %d %d " % directory.identity + os.fsencode(directory.location))

    def follow_exec(self) -> None:
        """Let the sweeper wait for the program that will replace this process."""
        os.set_inheritable(self._pipe, True)

    def dismiss(self) -> None:
        """End the sweeper, because everything has been removed."""
        self._write(_DISMISSAL)

    def close(self) -> None:
        """Close our end of the pipe, as the exit of this process would."""
        pipe, self._pipe = self._pipe, -1
        if pipe >= 0:
            os.close(pipe)

    def _send_line(self, line: bytes) -> None:
        if b"\n" not in line:
            self._write(line + b"\n")

    def _write(self, line: bytes) -> None:
        try:
            if self._pipe >= 0:
                pipes.write(self._pipe, line)
        except BrokenPipeError:
            return


def _run_shell(argv: list[str], environ: Mapping[str, str], stdin: int) -> None:
    """Run the outer shell without importing subprocess, which would delay flux-start."""
    actions: list[tuple[Any, ...]] = [(os.POSIX_SPAWN_DUP2, stdin, 0)]
    actions += [(os.POSIX_SPAWN_OPEN, stream, os.devnull, os.O_RDWR, 0) for stream in (1, 2)]
    try:
        os.waitpid(posix_spawn(_SHELL, argv, environ, actions, session=True), 0)
    except ChildProcessError:
        # This process ignores SIGCHLD.
        return


def _run_shell_without_fork(argv: list[str], environ: Mapping[str, str], stdin: int) -> None:
    from pytest_flux.system.unpatched import subprocess

    null = subprocess.DEVNULL
    subprocess.call(
        argv, executable=_SHELL, env=environ, stdin=stdin, stdout=null, stderr=null, start_new_session=True
    )


def main(instructions: Sequence[str]) -> None:
    """Carry out the lines that `mark` and `remove` have written."""
    from pytest_flux.launcher.descendants import kill_marked

    time.sleep(_GRACE_PERIOD)
    shared = [each.split(" ", 2)[1:] for each in instructions if each.startswith("clear ")]
    # The next instance in the same directory has the same marks.
    taken = [path for token, path in shared if is_superseded(path, token)]
    for instruction in instructions:
        if instruction.startswith("mark ") and os.path.realpath(path := instruction[len("mark ") :]) not in taken:
            kill_marked(path)
    remove_leftovers(Rundir(path, False, path, (0, 0), token) for token, path in shared)
    for instruction in instructions:
        if instruction.startswith(("remove ", "rmdir ")):
            verb, device, inode, path = instruction.split(" ", 3)
            if path not in taken:
                identity = (int(device), int(inode))
                remove_leftovers([Rundir(path, verb == "remove", path, identity, is_new=verb == "rmdir")])
