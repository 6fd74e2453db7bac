"""Run a broker's programs at its start and end: rc1, the initial program (rc2), cleanup, rc3 (runat.c)."""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.initial_program import shell
from pytest_flux.environment import login_node
from pytest_flux.protocol.stdlog import LOG_ERR, LOG_INFO
from pytest_flux.protocol.wait_status import exit_code, signal_text
from pytest_flux.reactor.pipe import LineBuffer
from pytest_flux.reactor.program import Process
from pytest_flux.system.optional_features import restore_terminal

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.reactor.reactor import Reactor

# Shells, initial programs, and the environment of all programs (flux-core's broker.c and runat.c).

_BLOCKED = {
    "FLUX_JOB_ID",
    "FLUX_ENCLOSING_ID",
    "FLUX_JOB_SIZE",
    "FLUX_JOB_NNODES",
    "FLUX_JOB_TMPDIR",
    "FLUX_TASK_RANK",
    "FLUX_TASK_LOCAL_ID",
    "FLUX_URI",
    "FLUX_KVS_NAMESPACE",
    "FLUX_PROXY_REMOTE",
    "FLUX_PMI_LIBRARY_PATH",
    "I_MPI_PMI_LIBRARY",
    "NOTIFY_SOCKET",
}
_BLOCKED_PREFIXES = ("PMI_", "PMIX_", "SLURM_", "PALS_")


def program_environ(environ: Mapping[str, str], local_uri: str, jobid: str | None) -> dict[str, str]:
    """The environment for an instance's programs, without the variables of the enclosing job or instance."""
    result = {
        name: value
        for name, value in environ.items()
        if name not in _BLOCKED and not name.startswith(_BLOCKED_PREFIXES)
    }
    result["FLUX_URI"] = local_uri
    if jobid is not None:
        result["FLUX_ENCLOSING_ID"] = jobid
    return result


def owner_uri(attributes: Attributes) -> str:
    """The URI at which the broker's programs have the rights of the instance owner."""
    uri = attributes.get("local-uri") or ""
    return login_node.owner_uri(uri) if "guests.mode" in attributes else uri


def extra_scripts(phase: str, environ: Mapping[str, str]) -> list[str]:
    """The additional rc scripts: programs in ``rc1.d`` or ``rc3.d`` below the directories of FLUX_RC_EXTRA."""
    scripts = []
    for directory in filter(None, environ.get("FLUX_RC_EXTRA", "").split(":")):
        place = os.path.join(os.path.abspath(directory), f"{phase}.d")
        try:
            names = sorted(os.listdir(place))
        except OSError:
            continue
        paths = (os.path.join(place, name) for name in names)
        scripts += [path for path in paths if os.path.isfile(path) and os.access(path, os.X_OK)]
    return scripts


def load_crontabs(directory: str) -> list[str]:
    """Return command lines that load the crontabs in ``directory`` (cron.directory), as flux-core's rc1 does."""
    if not os.path.isdir(directory):
        return []
    paths = (os.path.join(os.path.abspath(directory), name) for name in sorted(os.listdir(directory)))
    error_message = "echo could not load crontab: {0} >&2; exit 1"
    command = f"flux cron tab <{{0}} >/dev/null || {{{{ {error_message}; }}}}"
    return [command.format(quote(path)) for path in paths if os.path.isfile(path)]


ABORT_SIGNAL = signal.SIGHUP

_LONGEST_LINE = 1 << 20
"""Longer lines, in bytes, are logged in pieces."""


class _Phase:
    """The running command of a phase, and those that are still to run."""

    __slots__ = ("aborted", "code", "commands", "count", "current", "done", "logged", "process")

    def __init__(self, *, logged: bool) -> None:
        self.commands: list[list[str]] = []
        self.current: list[str] = []
        self.count = 0
        self.logged = logged
        self.code = 0
        self.aborted = False
        self.process: Process | None = None
        self.done: Callable[[int], None] = lambda _: None


class Runat:
    """Runs the commands of each phase one after another.

    If a command fails, the others still run. The exit code of the phase is that of the first failure.
    """

    def __init__(
        self, reactor: Reactor, attributes: Attributes, log: BrokerLog, environ: Callable[[str], dict[str, str]]
    ) -> None:
        self._reactor = reactor
        self._attributes = attributes
        self._broker_log = log
        self._environ = environ
        self._phases: dict[str, _Phase] = {}
        self._terminal: list[Any] | None = None

    def push(self, name: str, argv: list[str], *, logged: bool) -> None:
        """Insert a command at the beginning of a phase. If ``logged``, its output goes to the log."""
        phase = self._phases.setdefault(name, _Phase(logged=logged))
        phase.commands.insert(0, argv)
        phase.count += 1

    def push_shell(self, name: str, command: str, *, logged: bool) -> None:
        """As :meth:`push`, for a command line that a shell runs."""
        self.push(name, [shell(), "-c", command], logged=logged)

    def start(self, name: str, done: Callable[[int], None]) -> bool:
        """Start a phase. ``done`` gets its exit code. Return False if the phase has no commands."""
        phase = self._phases.get(name)
        if phase is None:
            return False
        phase.done = done
        self._next(name, phase)
        return True

    def abort(self, name: str) -> bool:
        """Abort a phase: send SIGHUP to its running command, skip the others. Return False if it has no commands."""
        phase = self._phases.get(name)
        if phase is None:
            return False
        phase.aborted = True
        self._kill(phase, ABORT_SIGNAL)
        # Resume the command: a suspended process does not react to SIGHUP, and would delay the shutdown.
        self._kill(phase, signal.SIGCONT)
        return True

    def running(self) -> list[tuple[str, list[str], int]]:
        """The running commands: phase, argv and process id of each."""
        return [
            (name, phase.current, phase.process.pid)
            for name, phase in self._phases.items()
            if phase.process is not None and phase.process.is_running
        ]

    def kill(self, target: str | int, signum: int) -> bool:
        """Send a signal to a running command, given its phase or process id. Return False if no such command runs."""
        for name, _, pid in self.running():
            if target in (name, pid):
                self._kill(self._phases[name], signum)
                return True
        return False

    def destroy(self) -> None:
        """Kill all running commands."""
        for phase in self._phases.values():
            if phase.process is not None:
                phase.process.destroy()

    def _kill(self, phase: _Phase, signum: int) -> None:
        if phase.process is not None:
            with suppress(ProcessLookupError):
                phase.process.kill(signum)

    def _next(self, name: str, phase: _Phase) -> None:
        if phase.aborted:
            phase.commands.clear()
        if not phase.commands:
            self._reactor.call_soon(lambda: phase.done(phase.code))
            return
        index = phase.count - len(phase.commands)
        # Remove the command from the list now: while it runs, other commands may be inserted at the beginning.
        argv = phase.current = phase.commands.pop(0)
        started = self._reactor.clock.monotonic()

        def ended(status: int) -> None:
            phase.process = None
            code, how = self._outcome(phase, status)
            # A virtual clock can be set back a little: see VirtualClock.follow.
            self._log(name, index, argv, code, how, max(0.0, self._reactor.clock.monotonic() - started))
            self._restore_foreground()
            self._settle(name, phase, code)

        try:
            phase.process = self._spawn(name, phase, index, argv, ended)
        except OSError as error:
            code = 127 if error.errno == errno.ENOENT else 126
            how = f"error launching process: {os.strerror(error.errno or 0)}"
            self._log(name, index, argv, code, how, 0.0)
            self._settle(name, phase, code)

    def _settle(self, name: str, phase: _Phase, code: int) -> None:
        if code and not phase.code:
            phase.code = code
        self._next(name, phase)

    def _spawn(self, name: str, phase: _Phase, index: int, argv: list[str], ended: Callable[[int], None]) -> Process:
        leads_group = os.getpgrp() == os.getpid() and "broker.rc2_pgrp" not in self._attributes
        return Process(
            self._reactor,
            argv,
            ended=ended,
            stopped=lambda _: self._note_stop(phase),
            environ=self._environ(name),
            on_stdout=self._logger(name, index, LOG_INFO) if phase.logged else None,
            on_stderr=self._logger(name, index, LOG_ERR) if phase.logged else None,
            # If the broker leads its process group, keep the initial program in that group. When the broker exits, it
            # signals the group, and so ends background processes of the initial program.
            group=not (name == "rc2" and leads_group),
            # As in flux-core, only jobs and `flux exec` let sh run a file without "#!".
            to_sh=False,
        )

    def _logger(self, name: str, index: int, severity: int) -> Callable[[bytes], None]:
        lines = LineBuffer(_LONGEST_LINE)

        def log(data: bytes) -> None:
            for line in lines.feed(data):
                text = line.removesuffix(b"\n").decode(errors="replace")
                self._broker_log.write(severity, f"{name}.{index}: {text}")

        return log

    @staticmethod
    def _outcome(phase: _Phase, status: int) -> tuple[int, str]:
        code = exit_code(status)
        if os.WIFSIGNALED(status):
            return code, signal_text(os.WTERMSIG(status))
        if code == 0 and phase.aborted:
            return 1, "aborted after exit with rc=0"
        return code, "Exited"

    def _log(self, name: str, index: int, argv: list[str], code: int, how: str, spent: float) -> None:
        shown = argv[2:] if len(argv) > 2 and argv[:2] == [shell(), "-c"] else argv
        text = f"{name}.{index}: {' '.join(shown)} {how} (rc={code}) {spent:.1f}s"
        self._broker_log.write(LOG_ERR if code else LOG_INFO, text)

    # Job control. If a program has its own process group, the kernel stops it when it reads from the terminal. So if
    # the broker's group is in the foreground, the broker moves the program's group into the foreground instead. When
    # the program ends, the broker's group returns to the foreground.
    #
    # The user's shell only knows the broker's group. If the program stops, because of ^Z or because it reads in the
    # background, the broker's group must stop, too. Otherwise the shell and the program would wait for each other.

    def _note_stop(self, phase: _Phase) -> None:
        if phase.process is None or phase.aborted or not os.isatty(0):
            return
        if _foreground_group() != os.getpgrp() and not self._stop_too(phase.process):
            return
        if _foreground_group() == os.getpgrp():
            if self._terminal is None:
                import termios

                self._terminal = termios.tcgetattr(0)
            os.tcsetpgrp(0, phase.process.pid)
        self._kill(phase, signal.SIGCONT)

    def _stop_too(self, process: Process) -> bool:
        """Stop our process group until the user's shell resumes it. Return whether the program may now continue."""
        if _foreground_group() == process.pid:
            self._take_terminal()
            # Do not restore the terminal's settings: the shell does that when it resumes the program.
            self._terminal = None
        # The kernel ignores SIGTSTP if no shell could resume our group. To find out whether SIGTSTP has stopped us,
        # block SIGCONT first. If SIGCONT is pending afterwards, we were stopped, and a shell has resumed us.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGCONT,))
        os.killpg(0, signal.SIGTSTP)
        continued = signal.SIGCONT in signal.sigpending()
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        return continued or _foreground_group() == os.getpgrp()

    def _restore_foreground(self) -> None:
        if self._terminal is None:
            return
        import termios

        try:
            self._take_terminal(self._terminal)
        except (OSError, termios.error) as error:
            self._broker_log.write(LOG_ERR, f"failed to reset foreground process group: {error.args[-1]}")
        finally:
            self._terminal = None

    @staticmethod
    def _take_terminal(settings: list[Any] | None = None) -> None:
        """Move our group into the foreground, and restore the terminal's settings."""
        previous = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        try:
            os.tcsetpgrp(0, os.getpgrp())
            if settings is not None:
                restore_terminal(0, settings)
        finally:
            signal.signal(signal.SIGTTOU, previous)


def _foreground_group() -> int | None:
    """The foreground group of the terminal; None if it is not our controlling terminal."""
    try:
        return os.tcgetpgrp(0)
    except OSError:
        return None
