"""The front of a session in test mode: the process that the user started.

The *front* stays as small as possible. It passes signals on to the supervisor, which does the work, and cleans up if
the supervisor dies; the supervisor cleans up if the front dies (:mod:`pytest_flux.launcher.supervisor` says why). ::

    flux-start            the front: the process id that the user knows
     └─ flux-supervisor   sockets, timers, the PMI server; in a separate process group
         ├─ broker 0      in the process group of the front, so that it can use the terminal
         ├─ witness       beside rank 0: shows whether that group has received a signal
         └─ broker ...    in the group of the supervisor: rank 0 stops them, not the terminal

Both are subreapers (Linux), so no process of the instance can escape them. If both are killed, the brokers clean up
(:mod:`pytest_flux.launcher.lifeline`), else the sweeper (:mod:`pytest_flux.launcher.sweeper`).
"""

from __future__ import annotations

import gc
import marshal

from pytest_flux.launcher.descendants import end_descendants, kill_marked
from pytest_flux.launcher.directories.rundir import Rundir, remove_leftovers
from pytest_flux.launcher.directories.statedir import ask_for_statedir
from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.signal_pipe import Debounce, FrontDescriptors
from pytest_flux.launcher.spec import PROCESS_LIMITS, LaunchError, LaunchSpec
from pytest_flux.launcher.sweeper import Sweeper
from pytest_flux.launcher.terminal import Terminal, TerminalInterrupt
from pytest_flux.system.current_process import keep_to_ourselves, open_standard_descriptors
from pytest_flux.system.optional_features import become_subreaper, wait_for_signal
from pytest_flux.system.program_exit import exit_after, flush_output
from pytest_flux.system.stderr import report
from pytest_flux.system.unpatched import open, os, signal

# The first signal shuts the instance down, and the second kills it. With the third one, the front kills the
# supervisor, which seems to hang.
_MAX_SIGNALS = 3
# If the supervisor has died, the remaining processes get SIGTERM, and this many seconds later SIGKILL.
_GRACE = 0.5


def run_session(spec: LaunchSpec, engine: Engine, *, lifeline: int | None = None, status: int | None = None) -> int:
    """Start ``spec.size`` brokers, wait until all have ended, remove everything, and return the exit code.

    The exit code is computed from those of the brokers, by the exit mode; it is 1 if the session fails, and 128 + n
    if signal n stops it. SIGTERM, SIGINT and SIGHUP begin an orderly shutdown of the instance. A second signal
    kills the instance, unless it is SIGHUP or the session is detached (FrontDescriptors has a ``status``). During the
    shutdown, the instance is also killed if no broker exits for ``spec.exit_timeout`` seconds, or for 20 seconds if
    that timeout is infinite. If this process is killed, or the descriptor ``lifeline`` is closed, the whole session
    is killed immediately.

    Call this in the main thread of a process without other threads. Raises LaunchError if nothing can be started.
    After Ctrl-C, raises TerminalInterrupt when everything has been removed.
    """
    open_standard_descriptors()
    terminal = Terminal.save()
    # Do not let the sweeper inherit our descriptors, such as pipes of pytest: it would keep them open.
    keep_to_ourselves()
    sweeper = Sweeper()
    # After `server & exec flux-start`, or with `> >(tee log)`, some of our descendants are not the instance's.
    owns_descendants = not _has_children()
    if owns_descendants:
        become_subreaper()
    # Set a handler for SIGCHLD. The signal may be inherited as ignored, and BSDs drop a blocked signal whose action
    # is the default.
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signals = {signal.SIGTERM, signal.SIGINT, signal.SIGCHLD, signal.SIGCONT}
    # Under nohup(1), keep ignoring SIGHUP.
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signals.add(signal.SIGHUP)
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    flush_output()
    signal_reader, signal_writer = os.pipe()
    take_notes, notes = os.pipe()
    # Brokers inherit the reading end. It reaches the end of file when both this process and the supervisor are dead.
    watch, _ = os.pipe()
    group = os.getpgrp()
    # Exclude all existing objects from garbage collection. Searching them at exit would take a tenth of a short
    # session.
    gc.freeze()
    try:
        pid = os.fork()
    except OSError as error:
        raise LaunchError(f"cannot fork a supervisor: {error.strerror} {PROCESS_LIMITS}") from None
    if pid == 0:
        os.close(signal_writer)
        os.close(take_notes)
        descriptors = FrontDescriptors(signal_reader, notes, group, terminal, lifeline, status, watch, sweeper)
        exit_after(lambda: _supervise(spec, engine, descriptors))
    for theirs in (signal_reader, notes, watch):
        os.close(theirs)
    try:
        front = _Front(pid, spec, engine, signals, signal_writer, take_notes, terminal, sweeper, owns_descendants)
        # The owner of a detached session always asks it to stop, even if somebody else has already done so.
        return front.run(escalates=status is None)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _supervise(spec: LaunchSpec, engine: Engine, front: FrontDescriptors) -> int:
    # Disable garbage collection until the loop runs: there are many objects to search, but no garbage yet.
    gc.disable()
    # Import after the fork, because the front does not need this module.
    from pytest_flux.launcher.supervisor import Supervisor

    return Supervisor(spec, engine, front).run()


class _Front:
    def __init__(
        self,
        pid: int,
        spec: LaunchSpec,
        engine: Engine,
        signals: set[signal.Signals],
        signal_writer: int,
        notes: int,
        terminal: Terminal | None,
        sweeper: Sweeper,
        owns_descendants: bool,
    ) -> None:
        self._pid = pid
        self._spec = spec
        self._engine = engine
        self._signals = signals
        self._signal_writer = signal_writer
        self._notes = notes
        self._terminal = terminal
        self._sweeper = sweeper
        self._owns_descendants = owns_descendants

    def run(self, *, escalates: bool) -> int:
        """Pass on the first signal, and further ones if it ``escalates``. Return the exit code of the session."""
        debounce = Debounce()
        given = 0
        is_interrupted = False
        while True:
            signum, from_terminal = wait_for_signal(self._signals)
            is_interrupted |= from_terminal and signum == signal.SIGINT
            if signum == signal.SIGCHLD:
                pid, status = os.waitpid(self._pid, os.WNOHANG)
                if pid:
                    break
                continue
            # Resume the supervisor, which may be suspended. (We also get SIGCONT when the fork server or the
            # supervisor has died.)
            os.kill(self._pid, signal.SIGCONT)
            if signum == signal.SIGCONT:
                continue
            if debounce.is_new(signum) and (escalates or not given):
                given += 1
                try:
                    os.write(self._signal_writer, bytes([signum]))
                except BrokenPipeError:
                    continue
                if given >= _MAX_SIGNALS:
                    os.kill(self._pid, signal.SIGKILL)
        code = self._end(os.waitstatus_to_exitcode(status))
        if is_interrupted:
            raise TerminalInterrupt
        return code

    def _end(self, code: int) -> int:
        if code >= 0 and not (self._owns_descendants and _has_children()):
            self._sweeper.dismiss()
            return code
        # The supervisor has died, so clean up here. We may not know the directories of the newest brokers. These
        # brokers notice that the supervisor is dead, and remove their directories themselves.
        directories = self._read_notes()
        if self._engine.kind == "system" and len(directories) == 1:
            directories += ask_for_statedir(f"{directories[0].path}/local-0")
        if self._owns_descendants:
            # As in Brokers.find_nested_directories.
            if self._engine.kind == "system" and not self._spec.sandbox:
                from pytest_flux.launcher.directories.nested_directories import ask_nested_brokers

                directories += ask_nested_brokers()
            end_descendants(_GRACE)
        for directory in directories[:1]:
            kill_marked(directory.path)
        remove_leftovers(directories)
        self._sweeper.dismiss()
        if code >= 0:
            return code
        report(f"supervisor (pid {self._pid}) {signal.strsignal(-code)}: killed all brokers")
        if self._terminal is not None:
            self._terminal.restore()
        return 128 - code

    def _read_notes(self) -> list[Rundir]:
        # Do not wait for data: all writers should be dead. If one is not, waiting for it would be worse than a
        # leftover directory.
        os.set_blocking(self._notes, False)
        directories = []
        with open(self._notes, "rb", closefd=False) as notes:
            try:
                while True:
                    directories.append(Rundir(*marshal.load(notes)))
            except EOFError, ValueError, TypeError:
                return directories


def _has_children() -> bool:
    try:
        os.waitpid(-1, os.WNOHANG)
    except ChildProcessError:
        return False
    return True
