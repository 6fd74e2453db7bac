"""The process that runs a session. It is the child of flux-start, and the parent of the brokers.

`flux-start` is two processes that watch each other, so that no broker, job, socket or directory is left if one of
them is killed, even by SIGKILL. The front (`session.py`) is the parent of the supervisor and sees its exit by
SIGCHLD; the supervisor sees the front's exit by EOF on the pipe ``signals``. The survivor kills and removes
everything. If both are killed at the same moment, the brokers do this (`lifeline.py`), or else the sweeper
(`sweeper.py`).

A pipe shows an exit immediately, whatever its reason. Polling a pid would be late, and pids are reused.
PR_SET_PDEATHSIG follows the *thread* that forked, is cleared by set-uid programs, reaches no grandchildren, and
exists only on Linux.

Invariants:

* The supervisor is in a separate process group: a signal to the group of the front, from a terminal or a test
  runner, does not reach it.
* It is a subreaper (Linux): processes of the instance that daemonize become its children, and are found at the end.
* Only the supervisor and the front hold the ends of ``signals``, and the writing ends of the lifeline of the brokers
  and of the sweeper's pipe; brokers must not inherit them.
* A suspended supervisor cannot clean up. So it gets SIGCONT when the front dies, and the front sends it SIGCONT with
  every signal.
* The front is told about a directory before anything is put into it.
* All waits have a limit: a stop first requests the shutdown, then signals, then kills, then verifies (`stopping.py`,
  `descendants.py`).
"""

from __future__ import annotations

import gc
import marshal

from pytest_flux.environment.command_link import link_commands
from pytest_flux.launcher.brokers import Brokers
from pytest_flux.launcher.descendants import end_descendants, end_orphans, kill_descendants, kill_marked, reap
from pytest_flux.launcher.directories.leftovers import make_bin_for_real_brokers
from pytest_flux.launcher.directories.rundir import (
    Rundir,
    enter_own_tmpdir,
    prepare_rundir,
    remove_leftovers,
    required_sockets,
    with_short_path,
)
from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.lifeline import Lifeline
from pytest_flux.launcher.signal_pipe import OWNER_HAS_DEADLINE, STOP_SIGNALS, Debounce, FrontDescriptors
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.current_process import is_readable
from pytest_flux.system.optional_features import become_subreaper, name_process, wake_with_parent
from pytest_flux.system.stderr import report
from pytest_flux.system.unpatched import os, signal

# Programs that outlive the brokers (daemons) get SIGTERM, and this many seconds later SIGKILL.
_SWEEP_GRACE = 0.5


class Supervisor:
    """Runs the session of a spec. ``front`` has the connections to the front."""

    def __init__(self, spec: LaunchSpec, engine: Engine, front: FrontDescriptors) -> None:
        self._spec = spec
        self._engine = engine
        self._front = front
        self._debounce = Debounce()
        # A signal to every process reaches us twice, so count the two ways separately.
        self._requests = {"front": 0, "direct": 0}
        self._reactor = Reactor()
        self._directories: list[Rundir] = []
        self._brokers: Brokers | None = None
        self._adopts = True
        self._stopped = 0

    def run(self) -> int:
        """Run the session, remove everything, and return the exit code."""
        self._set_up_process()
        try:
            if self._stopped:
                return 128 + self._stopped
            rundir = self._make_directories()
            self._front.sweeper.mark(rundir.path)
            if not self._notify(f"rundir {rundir.path}"):
                # The process that started us is gone, so exit: this instance would never be stopped.
                return 128 + signal.SIGTERM
            if self._engine.kind == "embedded" and not self._spec.sandbox:
                self._link_commands(rundir.path)
            elif self._engine.kind == "system" and rundir.token:
                make_bin_for_real_brokers(rundir.path, self._engine.prefix(os.environ))
            brokers = Brokers(
                self._reactor,
                self._spec,
                self._engine,
                rundir.path,
                self._front.group,
                Lifeline(self._front.watch, rundir),
                ended=self._reactor.stop,
                found=self._remember,
                notify=self._notify,
                # The group of a detached session is its own, and nobody signals it.
                watches_group=self._front.status is None,
            )
            # The preparations take long enough for a signal to arrive.
            self._read_signals()
            if self._stopped:
                return 128 + self._stopped
            self._brokers = brokers
            brokers.start_all()
            gc.enable()
            self._reactor.run()
            if reap():
                # Jobs have outlived their brokers.
                brokers.find_nested_directories()
        except LaunchError as error:
            report(str(error))
            return 1
        except OSError as error:
            report(f"{error.filename or 'session'}: {error.strerror}")
            return 1
        else:
            return brokers.exit_code
        finally:
            self._finish(end_descendants(_SWEEP_GRACE))

    def _set_up_process(self) -> None:
        # Leave the process group of the front, which a terminal or a test runner signals as a whole.
        if self._front.group:
            os.setpgid(0, 0)
        name_process("flux-supervisor")
        self._adopts = become_subreaper()
        wake_with_parent()
        for signum in STOP_SIGNALS:
            self._reactor.on_signal(signum, self._take_signal)
        # With `stty tostop`, our own messages would suspend this group, which no shell resumes.
        signal.pthread_sigmask(signal.SIG_SETMASK, (signal.SIGTTOU,))
        os.set_blocking(self._front.signals, False)
        os.set_blocking(self._front.notes, False)
        self._reactor.on_readable(self._front.signals, self._read_signals)
        if self._front.lifeline is not None:
            self._reactor.on_readable(self._front.lifeline, self._read_lifeline)
        self._read_signals()

    def _make_directories(self) -> Rundir:
        """Prepare the run directory, and the TMPDIR of ``--test-tmpdir``. Return the run directory."""
        tmpdir = enter_own_tmpdir() if self._spec.has_own_tmpdir else None
        try:
            rundir = prepare_rundir(self._spec)
            if self._spec.rundir is not None:
                # Lock the rundir before the front records it for removal: if another session uses the rundir, its
                # sockets must not be removed.
                rundir.claim(required_sockets(self._spec, self._engine.kind))
                rundir = with_short_path(rundir)
            self._remember(rundir)
        finally:
            # The run directory must be recorded first, because its path marks the processes of the instance.
            if tmpdir is not None:
                self._remember(tmpdir)
        return rundir

    def _remember(self, directory: Rundir) -> None:
        """Record a directory that must be removed at the end, by us, by the front or by the sweeper."""
        if directory in self._directories:
            return
        self._directories.append(directory)
        self._front.sweeper.remove(directory)
        try:
            os.write(self._front.notes, marshal.dumps(tuple(directory)))
        except BrokenPipeError, BlockingIOError:
            # The front is dead, which we will notice when ``signals`` ends, or hundreds of notes fill the pipe.
            return

    def _link_commands(self, rundir: str) -> None:
        """Brokers could make the link themselves, but would leave it behind if they were killed."""
        try:
            directory = link_commands(rundir)
        except OSError:
            # The brokers try again, and report the error.
            return
        if directory is not None:
            self._remember(Rundir.to_remove(directory))

    def _notify(self, line: str) -> bool:
        """Report to the process that started us, if it wants reports. Return False if it is gone."""
        if self._front.status is not None:
            try:
                os.write(self._front.status, os.fsencode(line) + b"\n")
            except OSError:
                return False
        return True

    def _read_signals(self) -> None:
        try:
            data = os.read(self._front.signals, 4096)
        except BlockingIOError:
            return
        if not data:
            self._abort()
        for signum in data:
            self._stop(signum, "front")

    def _take_signal(self, signum: int) -> None:
        if self._debounce.is_new(signum):
            self._stop(signum, "direct")

    def _stop(self, signum: int, way: str) -> None:
        is_new = self._requests[way] == max(self._requests.values())
        self._requests[way] += 1
        if not is_new:
            return
        if self._brokers is not None:
            self._brokers.stop(signum)
        else:
            self._stopped = self._stopped or signum

    def _read_lifeline(self) -> None:
        if self._has_lost_owner():
            self._abort()

    def _has_lost_owner(self) -> bool:
        """Read the lifeline. Return whether the process that started us has ended; False if it gave us none."""
        if self._front.lifeline is None:
            return False
        try:
            while is_readable(self._front.lifeline):
                data = os.read(self._front.lifeline, 4096)
                if data != OWNER_HAS_DEADLINE:
                    return not data
                if self._brokers is not None:
                    self._brokers.lift_timeouts()
        except OSError:
            return True
        return False

    def _abort(self) -> None:
        """Kill everything immediately, because the front, or the owner of the lifeline, is gone."""
        self._reactor.on_readable(self._front.signals, None)
        if self._front.lifeline is not None:
            self._reactor.on_readable(self._front.lifeline, None)
        if self._brokers is None:
            self._kill_and_finish()
        else:
            self._brokers.when_safe_to_kill(self._kill_and_finish)

    def _kill_and_finish(self) -> None:
        # A nested broker starts to remove its directory when its peers die. If we kill it halfway, the link that
        # proves that the directory is ours may be gone.
        for directory in self._directories[:1]:
            self._directories += directory.nested()
        clean = kill_descendants()
        self._kill_programs()
        self._finish(clean)
        os._exit(128 + signal.SIGKILL)

    def _kill_programs(self) -> None:
        """Kill the programs that a test has started outside of the instance."""
        kill_marked(*(directory.path for directory in self._directories[:1]))

    def _finish(self, clean: bool) -> None:
        if not clean:
            report("some processes of the instance could not be killed")
        if self._brokers is not None:
            self._brokers.close()
        if not self._adopts:
            for directory in self._directories[:1]:
                end_orphans(directory.path, _SWEEP_GRACE)
        remove_leftovers(self._directories)
        if self._has_lost_owner():
            # The process that started us has ended, so kill its programs. If it ends after this check, the fork
            # server kills them, but only if our control socket is gone (see forkserver.py). So check after its
            # removal.
            self._kill_programs()
        self._front.sweeper.dismiss()
        if self._front.terminal is not None:
            self._front.terminal.restore()
