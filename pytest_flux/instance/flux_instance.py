"""A running instance as a Python object: start it, use it, stop it."""

from __future__ import annotations

import atexit
import contextlib
import difflib
import errno
import os
import select
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, TypeVar

from pytest_flux import bindings
from pytest_flux.client.control_connection import connect
from pytest_flux.client.hints import Hinting, nearest
from pytest_flux.client.kvs import PRIMARY
from pytest_flux.instance.brokers import BrokerHandle, Brokers
from pytest_flux.instance.errors import NamingKvs, ProgramFailed, ProgramTimeout, named, refuse_words
from pytest_flux.instance.job import Events, Job
from pytest_flux.instance.log import InstanceLog, LogText, last_words, progress, tail, without_shutdown
from pytest_flux.instance.ownership import mark
from pytest_flux.instance.preparation import Preparation, prepare
from pytest_flux.instance.settings import NAMES, Settings, describe, update, with_size
from pytest_flux.launcher import forkserver
from pytest_flux.launcher.detached import DetachedSession
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import write_ascii
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.system import python_path

if TYPE_CHECKING:
    from datetime import timedelta
    from types import TracebackType

    from typing_extensions import Unpack

    from pytest_flux.client import Flux
    from pytest_flux.client.jobs import HasJobspec, JobId
    from pytest_flux.client.kvs import Kvs
    from pytest_flux.faults.injector import Faults, History
    from pytest_flux.instance.settings import SettingsKeywords
    from pytest_flux.instance.submission import Command, SubmitKeywords
    from pytest_flux.simtime.clock import InstanceClock

OVERLAY_STATUS = ("full", "partial", "degraded", "lost", "offline")
"""States of the overlay network below a rank (flux-core's overlay.c)."""

_T = TypeVar("_T")
_STOPPED_BY_US = 128 + 15
_LOST_PARENT = 1
# The interval, in seconds, between attempts to connect to a broker that does not report when it accepts clients.
_INTERVAL = 0.01
# The time, in seconds, within which a broker that no longer answers must exit.
_END_LIMIT = 5.0


class InstanceError(Exception):
    """An instance did not start, or ended with an error. The text has the last log lines of each rank."""

    __module__ = "pytest_flux"


class BindingsError(ImportError):
    """Flux's own Python bindings cannot be imported."""


_OTHER_NAMES = {
    "client.jobs.list()": "jobs job_list list_jobs queue ps",
    "a method of the job: submit().wait()": "cancel wait wait_all wait_for_jobs gather result results output",
    "submit(), once for each": "map starmap submit_many batch",
    "log()": "logs stdout stderr",
    "run('flux cancel --all')": "cancel_all cancelall kill_all",
    "run('flux resource drain 0')": "drain undrain",
    "run('flux queue stop')": "stop_queue pause hold",
    "run()": "check_output check_call call popen execute exec exec_run shell",
    "'brokers', or 'size'": "nodes nodelist workers ranks broker nnodes",
    "kvs.put() and kvs.get()": "put get set",
    "getattr()": "attrs attr get_attr attributes",
    "run('flux setattr NAME VALUE')": "setattr set_attr",
    "getattr('version')": "version",
    "getattr('hostlist')": "hosts host hostname hostnames hostlist",
    "'is_running'": "is_alive alive running state ready",
    "stop()": "close shutdown terminate down",
    "'brokers': brokers[0].pid, .wait(), .start()": "pid poll returncode restart",
    "'env', or environ()": "environment environment_variables",
    "'settings'": "conf config",
    "wait_status()": "wait_until wait_for status health",
}
"""Names that other libraries use for the attributes of an instance."""

_OF_THE_PLUGIN = frozenset(
    {
        *("await_killed", "begin", "begin_stop", "can_be_restored", "close_connection", "dead_brokers"),
        *("expected_ends", "failed_brokers", "fault_history", "finish_stop", "forget_faults", "has_ended"),
        "has_full_disk",
        *("is_stopping", "killed", "log_since", "output", "patience", "release", "renew", "suspended", "wait_rundir"),
    }
)
"""Attributes for the plugin only. Completion hides them, because tests get an instance that is running."""


class FluxInstance(Hinting):
    """An instance of ``settings.size`` brokers, for a with statement, or from ``start`` to ``stop``.

    The instance has a ``uri`` only while it runs. When the process that started the instance ends, for whatever
    reason, the whole instance ends, too. With ``keep``, the rundir is kept after the end, including state and log. If
    ``keep`` is set to False while the instance runs, the rundir is kept only if the instance ends with an error. The
    path of a kept rundir is in the error's text and in ``kept_at``. With ``durable``, the state is on disk, in case
    rank 0 dies. With ``trace``, the log contains PMI conversations. ``output`` receives the log. For ``lifeline`` see
    DetachedSession.
    """

    _others = _OTHER_NAMES

    def __init__(
        self,
        settings: Settings | None = None,
        *,
        keep: bool = False,
        durable: bool = False,
        trace: bool = False,
        output: InstanceLog | None = None,
        lifeline: int | None = None,
    ) -> None:
        # In an ASCII locale, write job ids without the letter ƒ.
        write_ascii(not sys.getfilesystemencoding().startswith("utf"))
        self.settings = settings or Settings()
        self._size = self.settings.size
        self.keep = self._keeps_errors = keep
        self.kept_at: str | None = None
        self.output = output or InstanceLog()
        # Ranks that were killed on purpose (expected_ends), those of them that received SIGKILL (killed), and ranks
        # that are suspended by SIGSTOP.
        self.expected_ends: set[int] = set()
        # If the instance ends while the disk of rank 0 is full, rank 0 loses data and exits with an error. This error
        # is not reported.
        self.has_full_disk = False
        self.killed: set[int] = set()
        self.suspended: set[int] = set()
        self._durable = durable
        self._trace = trace
        self._lifeline = lifeline
        # The length of the log at the moment when we began to stop the instance; None until then.
        self._stopped_at: int | None = None
        self._session: DetachedSession | None = None
        self._preparation: Preparation | None = None
        self._clients: dict[tuple[int, int], Flux] = {}
        self._inside: dict[str, str] | None = None
        self._faults: Faults | None = None

    def __repr__(self) -> str:
        state = f"at {self.uri}" if self.is_running else "not running"
        # If the instance is attached, its settings do not contain its size.
        shape = describe(self.settings) if self.size == self.settings.size else f"size={self.size}"
        return f"<FluxInstance {shape}, {state}>"

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if name not in _OF_THE_PLUGIN]

    if not TYPE_CHECKING:
        # Hide this method from type checkers: otherwise they would accept any attribute name.
        def __setattr__(self, name: str, value: object) -> None:
            if name in NAMES:
                how = f"@pytest.mark.flux({name}={value!r}), or flux_instance_factory({name}={value!r})"
                raise AttributeError(f"{name}={value!r}: a setting is given before the start: {how}")
            super().__setattr__(name, value)

    def __enter__(self) -> FluxInstance:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.stop()

    @property
    def size(self) -> int:
        """The number of brokers."""
        return self._size

    # -- start and stop

    def begin(self) -> None:
        """Start the instance without waiting for it. Raises InstanceError."""
        if self.output.is_closed:
            # The instance has run before: begin a new log.
            self._reset(InstanceLog())
        environ = {name: value for name, value in os.environ.items() if name != "FLUX_URI"}
        try:
            keep = self.keep or self._durable
            self._preparation = prepare(self.settings, environ, keep=keep, trace=self._trace)
            spec, output = self._preparation.spec, self.output.fileno()
            self._session = DetachedSession(spec, self._preparation.environ, output, lifeline=self._lifeline)
        except (LaunchError, OSError) as error:
            raise self._failure(str(error)) from None
        except BaseException:
            self._end()
            raise

    def wait_rundir(self) -> tuple[int, str]:
        """Wait until a starting instance has a rundir. Return the process id of its front process, and the rundir.

        Raises InstanceError.
        """
        assert self._session is not None
        try:
            return self._session.pid, self._session.wait_rundir(self.settings.timeout)
        except (LaunchError, TimeoutError) as error:
            self._session.kill()
            self._session = None
            raise self._failure(str(error) or "no rundir") from None

    def release(self) -> None:
        """Give up control of the instance, which continues to run."""
        session, self._session = self._session, None
        if session is not None:
            session.release()

    def start(self) -> None:
        """Start the instance, and wait until it is running. Raises InstanceError."""
        if self._session is None:
            self.begin()
        assert self._session is not None
        deadline = time.monotonic() + self.settings.timeout
        try:
            self._wait_for_clients(self._session, deadline)
            made = self.rundir if self.settings.rundir is None else self.directory
            if made is not None and self._preparation is not None:
                mark(made, self._session.pid, kept=self.keep)
            self.client.rpc("state-machine.wait").get(max(deadline - time.monotonic(), 0))
        except (LaunchError, FluxError, OSError) as error:
            reason = str(error)
            if isinstance(error, TimeoutError):
                limit = self.settings.timeout
                reason = f"not running after {limit:g} s; for more time: timeout={2 * limit or 1:g}"
                reason += f"\n{progress(self.output.text(), self.size)}"
            elif not isinstance(error, LaunchError):
                # The broker is exiting, or has closed our connection. Ask the launcher for the reason.
                reason = _reason_of(self._session, reason)
            elif words := last_words(self.output.text()):
                reason = f"{words}\n{reason}"
            self._close_connections()
            self._session.kill()
            self._session = None
            raise self._failure(reason) from None
        except BaseException:
            self._kill()
            raise

    def _wait_for_clients(self, session: DetachedSession, deadline: float) -> None:
        """Wait until rank 0 accepts clients. Raises LaunchError, TimeoutError."""
        if self.settings.personality != "system":
            session.wait_booted(0, deadline - time.monotonic())
            return
        # Retry until rank 0 accepts clients: the brokers of a system instance bootstrap from a file, not with PMI, so
        # the launcher does not know when they have booted.
        while True:
            session.check()
            try:
                if session.rundir is not None:
                    self.client.flush()
                    return
            except OSError:
                if time.monotonic() >= deadline:
                    raise TimeoutError from None
            select.select([session] if session.fileno() >= 0 else [], [], [], _INTERVAL)

    def stop(self) -> None:
        """Shut the instance down in an orderly way. Raises InstanceError if it ends with an error."""
        try:
            self.begin_stop()
        except BaseException:
            # The stop was interrupted. Kill the instance, so that it does not stay behind.
            self._kill()
            raise
        self.finish_stop()

    def begin_stop(self) -> None:
        """Begin an orderly shutdown without waiting for it."""
        self._close_connections()
        if self._session is not None:
            self._stopped_at = self.output.position()
            self._session.terminate()

    def finish_stop(self) -> None:
        """Wait for the shutdown that :meth:`begin_stop` has begun. Raises the same errors as :meth:`stop`."""
        if self._session is None:
            return
        session = self._session
        try:
            code = session.wait(self.settings.timeout)
        except TimeoutError:
            code = session.kill()
        except BaseException:
            # The wait was interrupted. Kill the instance, so that it does not stay behind.
            self._kill()
            raise
        self._session = None
        failed = {rank: code for rank, code in self._unexpected(session.exit_codes).items() if code}
        if failed or (code not in (0, _STOPPED_BY_US) and not self._excused()):
            self.keep = self._keeps_errors
            raise InstanceError(f"{self._name()} {_ended(failed, code)}\n{self.log_tail()}{_kept(self._end())}")
        self._end()

    def kill(self, rank: int | None = None) -> None:
        """Kill the instance at once; this is not reported as an error. With a ``rank``, kill only that broker."""
        if rank is None:
            self._kill()
        else:
            self.brokers[rank].kill()

    def _kill(self) -> None:
        self._close_connections()
        session, self._session = self._session, None
        if session is not None:
            session.kill()
        self._end()

    def renew(self) -> None:
        """Kill the instance and prepare to start a new one."""
        self._kill()
        self.keep = self._keeps_errors
        self._reset(InstanceLog())

    def _reset(self, output: InstanceLog) -> None:
        self.output = output
        self._stopped_at = None
        self.expected_ends.clear()
        self.has_full_disk = False
        self.killed.clear()
        self.suspended.clear()

    @property
    def can_be_restored(self) -> bool:
        """Whether the plugin may restore state that a test has changed."""
        return True

    def _excused(self) -> set[int]:
        """Ranks whose errors are not reported."""
        return self.expected_ends | ({0} if self.has_full_disk else set())

    def _unexpected(self, exit_codes: Mapping[int, int]) -> dict[int, int]:
        """Drop the exit codes of ranks that were killed on purpose, or that exited because they lost their parent."""
        excused = self._excused()
        first = min(excused, default=self.size)
        return {
            rank: code
            for rank, code in exit_codes.items()
            if rank not in excused and not (code == _LOST_PARENT and rank > first)
        }

    def _end(self) -> str | None:
        """Remove the files of the instance, or keep them and return their directory."""
        if self._preparation is not None:
            self.kept_at = self._preparation.finish(self.output.text() if self.keep else "", keep=self.keep)
            self._preparation = None
        self.output.close()
        return self.kept_at

    def _failure(self, reason: str) -> InstanceError:
        text = tail(self.output.text())
        return InstanceError(f"{self._name()}: {reason}\n{text}{_kept(self._end())}")

    def _name(self) -> str:
        return f"instance of {self.size} broker" + "s" * (self.size > 1)

    @property
    def is_stopping(self) -> bool:
        """Whether processes of the instance may still run."""
        return self._session is not None and self._session.poll() is None

    @property
    def has_ended(self) -> bool:
        """Whether another process has ended the instance. For single brokers see :meth:`dead_brokers`."""
        return False

    def dead_brokers(self) -> dict[int, int]:
        """Exit codes, by rank, of the brokers that have ended."""
        if self._session is None:
            return {}
        self._session.poll()
        return dict(self._session.exit_codes)

    def failed_brokers(self) -> dict[int, int]:
        """Exit codes, by rank, of the brokers that have ended without being killed on purpose."""
        return self._unexpected(self.dead_brokers())

    def await_killed(self, timeout: float) -> None:
        """Wait up to ``timeout`` seconds until all brokers that received SIGKILL have ended."""
        deadline = time.monotonic() + timeout
        if self._session is None:
            return
        for rank in self.killed:
            try:
                self._session.wait_ended(rank, max(deadline - time.monotonic(), 0))
            except TimeoutError:
                return

    # -- properties

    @property
    def directory(self) -> str | None:
        """The directory that was created for the instance and may be kept; None if there is none."""
        return self._preparation.directory if self._preparation is not None else None

    @property
    def statedir(self) -> str | None:
        """The directory with the instance's state; None if the state is lost when rank 0 ends."""
        settings = self._preparation.spec.setattrs if self._preparation is not None else ()
        named = [setting.partition("=")[2] for setting in settings if setting.startswith("statedir=")]
        return named[-1] if named else None

    @property
    def is_running(self) -> bool:
        """Whether the instance has been started and not stopped."""
        return self._session is not None and self._session.rundir is not None

    @property
    def is_suspended(self) -> bool:
        """Whether rank 0 is known to be suspended (SIGSTOP). Requests to it would only time out."""
        try:
            return self.brokers[0].is_suspended
        except (OSError, InstanceError):
            return False

    @property
    def rundir(self) -> str:
        """The directory of the instance's sockets."""
        if self._session is None or self._session.rundir is None:
            raise InstanceError("the instance is not running")
        return self._session.rundir

    @property
    def uri(self) -> str:
        """The FLUX_URI of this instance: the address at which rank 0 accepts clients."""
        return f"local://{self.rundir}/local-0"

    @property
    def brokers(self) -> Sequence[BrokerHandle]:
        """The brokers, by rank: to kill, stop, start and inspect."""
        return Brokers([BrokerHandle(self, rank) for rank in range(self.size)])

    @property
    def log(self) -> LogText:
        """The output of brokers and launcher so far."""
        return LogText(self._read_log())

    def _read_log(self) -> str:
        return self.output.text()

    def log_since(self, position: int, started: float) -> str:
        """The output since ``position``. If we have stopped the instance, messages of a normal shutdown are left out.

        Only AttachedInstance uses ``started``.
        """
        if self._stopped_at is None:
            return self.output.text(position)
        # Filter only the messages since we began to stop the instance. An earlier SIGTERM in the log came from a
        # test.
        return self.output.text(position, self._stopped_at) + without_shutdown(self.output.text(self._stopped_at))

    def log_tail(self) -> str:
        """The last lines of each rank, and of the launcher."""
        return tail(self.log)

    # -- programs

    def patience(self, timeout: float | None) -> float:
        """The time to wait, in seconds: ``timeout`` if given, else that of the settings."""
        return self.settings.timeout if timeout is None else timeout

    @property
    def client(self) -> Flux:
        """A connection to rank 0, created on first use. Each thread and each forked process has its own."""
        key = (os.getpid(), threading.get_ident())
        if key in self._clients and self._clients[key].interrupted:
            self.close_connection()
        if key not in self._clients:
            self._clients[key] = connect(self.uri, self.settings.timeout)
        client = self._clients[key]
        # Update the time limit: tests that share an instance may have different ones.
        client.timeout = self.settings.timeout
        return client

    @property
    def fault_history(self) -> History:
        """The faults that have happened since :meth:`forget_faults` was called."""
        return [] if self._faults is None else self._faults.history

    def forget_faults(self, *, repair: bool = False) -> None:
        """Cause no more faults. With ``repair``, end the faults that still have an effect, such as drained nodes."""
        faults, self._faults = self._faults, None
        if faults is not None:
            faults.close()
            if repair:
                faults.end()

    def close_connection(self) -> None:
        """Close the connection of this thread, if there is one. The next use creates a new one."""
        client = self._clients.pop((os.getpid(), threading.get_ident()), None)
        if client is not None:
            client.close()

    def _close_connections(self) -> None:
        self._inside = None
        self.forget_faults()
        while self._clients:
            self._clients.popitem()[1].close()

    @property
    def env(self) -> dict[str, str]:
        """The environment for programs that must connect to the instance: ours, with its `flux` on PATH."""
        return self._entered(os.environ)

    def _entered(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Add the variables of the instance to ``environ``."""
        from pytest_flux.client.environment import ask_environment, enter

        if self._inside is None:
            self._inside = ask_environment(self.client, self.settings.timeout)
        # `wrap` may contain `env NAME=VALUE`. Then NAME has that value in the brokers, so programs get it as well.
        wrapped = [word.partition("=")[0] for word in self.settings.spec().wrap if "=" in word]
        return enter(environ, self.uri, self._inside, wrapped)

    @contextlib.contextmanager
    def environ(self) -> Iterator[None]:
        """Within a with statement, set ``os.environ`` to :attr:`env`, for tested code that runs in this process.

        If the instance is embedded, ``import flux`` then finds our replacement for libflux.
        """
        before, inside = dict(os.environ), self.env
        changed = [name for name in before.keys() | inside.keys() if before.get(name) != inside.get(name)]
        added = [place for place in self._python_path() if place not in sys.path]
        try:
            _assign(inside, changed)
            sys.path[:0] = added
            if added:
                bindings.forget_failed_import()
            yield
        finally:
            sys.path[:] = [place for place in sys.path if place not in added]
            _assign(before, changed)

    def _python_path(self) -> list[str]:
        """Directories that the instance adds to PYTHONPATH; none if it runs on an installed Flux."""
        inside = self.env
        places = inside.get("PYTHONPATH", "").split(os.pathsep)
        return [place for place in python_path.directories(inside) if place in places]

    def run(
        self,
        argv: Sequence[str] | str,
        *more: NoReturn,
        **options: Any,  # noqa: ANN401
    ) -> subprocess.CompletedProcess[str]:
        """Run a program in the environment of the instance, and wait until it ends.

        Options are those of ``subprocess.run``. By default, output is captured as text, where U+FFFD replaces bytes
        that are not UTF-8; ``text=False`` captures bytes. A string is run by a shell. ``env=`` replaces our
        environment, except for the variables of the instance: ``FLUX_URI``, and its `flux` command on ``PATH``. With
        ``check=True`` or ``timeout=``, the text of the error has the program's output. Without ``timeout=``, there is
        no time limit.
        """
        refuse_words("run", argv, more)
        defaults: dict[str, Any] = {"text": True, "stdin": subprocess.DEVNULL, "env": None}
        if not {"capture_output", "stdout", "stderr"} & options.keys():
            defaults["capture_output"] = True
        if isinstance(argv, str):
            defaults["shell"] = True
        if "input" in options:
            del defaults["stdin"]
        check = options.pop("check", False)
        options = {**defaults, **options}
        if options["env"] is None:
            options["env"] = self.env
        elif options["env"].get("FLUX_URI") != self.uri:
            # Add the variables of the instance if they are missing. If FLUX_URI is already that of the instance, the
            # environment is a copy of `self.env`, in which the caller may have changed PATH on purpose.
            options["env"] = self._entered(options["env"])
        if options["text"] and "encoding" not in options:
            options.setdefault("errors", "replace")
        try:
            done = subprocess.run(argv, **options)  # noqa: PLW1510
        except subprocess.TimeoutExpired as error:
            raise ProgramTimeout(error.cmd, error.timeout, error.stdout, error.stderr) from None
        if check and done.returncode:
            raise ProgramFailed(done.returncode, done.args, done.stdout, done.stderr)
        return done

    def dump(self, path: str | os.PathLike[str]) -> None:
        """Write the key-value store to an archive, as `flux dump` does. CalledProcessError if that fails."""
        self.run(["flux", "dump", "--quiet", os.fspath(path)], check=True)

    # -- services

    def rpc(
        self,
        topic: str,
        payload: dict[str, Any] | None = None,
        *,
        rank: int = NODEID_ANY,
        timeout: float | None = None,
    ) -> dict[str, Any]:
        """Send a request to a service, at ``rank`` or the nearest broker. Return its response. Raises FluxError."""
        wait = self.patience(timeout)
        return self._name_rank(topic, rank, lambda: self.client.rpc(topic, payload, nodeid=rank).get(wait))

    def _name_rank(self, topic: str, rank: int, ask: Callable[[], _T]) -> _T:
        """Call ``ask``, which sends a request to ``rank``. If there is no such rank, the error says so."""
        if not isinstance(rank, int):
            raise TypeError(f"rank={rank!r}: the number of a broker is expected, as in rank=1")
        if rank == NODEID_ANY or rank < self.size:
            return ask()
        return named(f"{topic}: rank {rank} of an instance of {self.size}", ask)

    def getattr(self, name: str) -> str:
        """A broker attribute of rank 0. For an unknown one, FluxError ENOENT suggests the nearest name."""
        try:
            return self.client.getattr(name)
        except FluxError as error:
            if error.errnum != errno.ENOENT:
                raise
            names = self.client.rpc("attr.list", nodeid=0).get(self.settings.timeout)["names"]
            near = difflib.get_close_matches(name, names, n=1)
            hint = f": did you mean {near[0]!r}?" if near else ""
            raise FluxError(errno.ENOENT, f"attribute {name!r}: {os.strerror(errno.ENOENT)}{hint}") from None

    def events(self, topic: str = "", timeout: float | None = None) -> Events:
        """Subscribe to the events whose topic begins with ``topic``, on a separate connection."""
        return Events(connect(self.uri, self.patience(timeout)), topic, self.patience(timeout))

    @property
    def clock(self) -> InstanceClock:
        """Control over the instance's time, if it was started with ``clock="manual"`` or ``"auto"``."""
        from pytest_flux.simtime.clock import ClockError, InstanceClock

        if self.settings.clock is None and "clock.mode" not in self.client.lsattr():
            text = 'start it with clock="manual", as in @pytest.mark.flux(clock="manual")'
            raise ClockError(f"this instance has the time of the system, which nobody can move: {text}")
        return InstanceClock(lambda: self.client, self.settings.timeout)

    @property
    def faults(self) -> Faults:
        """Faults on purpose: ``flux_instance.faults.add(drain(rank=2, at="3m"))``. See :mod:`pytest_flux.faults`."""
        if self._faults is None:
            from pytest_flux.faults.injector import Faults

            self._faults = Faults(self)
        return self._faults

    @property
    def kvs(self) -> Kvs:
        """The key-value store: ``put``, ``get``, ``ls``, ``watch``, ..."""
        # Name the primary namespace. Otherwise FLUX_KVS_NAMESPACE would apply, which is set if pytest runs in a job.
        return NamingKvs(self.client, PRIMARY)

    @property
    def resources(self) -> dict[str, Any]:
        """The states of resources, from the service `resource`: ``{R, drain, online, offline, exclude, torpid}``."""
        return self.client.rpc("resource.status", nodeid=0).get(self.settings.timeout)

    def submit(
        self, command: Command | Mapping[str, Any] | HasJobspec, *more: NoReturn, **how: Unpack[SubmitKeywords]
    ) -> Job:
        """Submit a command, or a complete jobspec (RFC 14). A shell runs a command that is a string, as in ``run``.

        Keywords are those of flux-core's ``JobspecV1.from_command``, and most long options of `flux submit`:
        ``num_tasks`` (default: one for each of ``nodes``), ``nodes``, ``cores_per_task``, ``gpus_per_task``,
        ``exclusive``, ``time_limit`` (in seconds, or as in RFC 23), ``env`` (added to our environment),
        ``environment`` (instead of it), ``cwd``, ``job_name``, ``queue``, ``bank``, ``input``, ``output``, ``error``
        (paths), ``label_io``, ``unbuffered``, ``dependency`` (``"afterok:ƒ2oLkTLb"``), ``begin_time`` (a datetime, or
        seconds since the epoch), ``requires`` (RFC 35), ``attributes``, ``shell_options`` (both by dotted path),
        ``urgency``, ``flags`` (``"waitable,debug"``). Raises TypeError for others.
        """
        from pytest_flux.instance.submission import Submission

        refuse_words("submit", command, more)
        submission = Submission(command, how)
        jobs = self.client.jobs
        return self.job(jobs.submit(submission.jobspec, urgency=submission.urgency, flags=submission.flags))

    def submit_mock(
        self,
        runtime: float | str | timedelta,
        *,
        status: int = 0,
        exception: str | None = None,
        **how: Unpack[SubmitKeywords],
    ) -> Job:
        """Submit a job that runs nothing and ends after ``runtime``: seconds, ``"8h"`` (RFC 23), or a timedelta.

        Its exit code is ``status``. The ``exception`` ``"init"`` makes the job fail before it starts, ``"run"`` when
        it starts. Other keywords are those of :meth:`submit`. If the instance's clock jumps, such jobs take no real
        time.
        """
        from pytest_flux.client.jobspec import MOCK_COMMAND, set_mock
        from pytest_flux.instance.submission import Submission
        from pytest_flux.simtime.clock import seconds_of

        submission = Submission(MOCK_COMMAND, how)
        set_mock(submission.jobspec, seconds_of(runtime), status=status, exception=exception)
        return self.submit(submission.jobspec, urgency=submission.urgency, flags=how.get("flags", ()))

    def job(self, jobid: JobId) -> Job:
        """The job with this id, which may have any form (RFC 19)."""
        from pytest_flux.client.jobs import job_id

        if isinstance(jobid, Job):
            return jobid
        return Job(job_id(jobid), self._connected, self.settings.timeout)

    def _connected(self) -> Flux:
        return self.client

    def handle(self) -> Any:  # noqa: ANN401 - flux.Flux has no types
        """A ``flux.Flux`` of Flux's own Python bindings. If they cannot be imported, the test is skipped."""
        try:
            if self._python_path() and "flux" not in sys.modules:
                bindings.enable()
            import flux
        except ImportError as error:
            raise BindingsError(f"no Python bindings of Flux: `import flux` says {error}") from None
        return flux.Flux(self.uri)

    def wait_status(self, status: str, *, rank: int = 0, timeout: float | None = None) -> None:
        """Wait until the overlay network below ``rank`` is full, partial, degraded, lost or offline.

        Raises TimeoutError, which names the present status, and ValueError for an unknown status.
        """
        if status not in OVERLAY_STATUS:
            raise ValueError(f"wait_status({status!r}): {nearest(status, OVERLAY_STATUS)}")
        patience, seen = self.patience(timeout), "unknown"
        deadline = time.monotonic() + patience
        try:
            # Use a separate connection: Flux ends this stream only when the connection is closed.
            with connect(self.uri, patience) as client:
                rpc = client.rpc("overlay.health", nodeid=rank, streaming=True)
                while seen != status:
                    answer = self._name_rank(rpc.topic, rank, lambda: rpc.get(max(deadline - time.monotonic(), 0)))
                    seen = str(answer["status"])
        except TimeoutError:
            text = f"overlay of rank {rank} not {status} within {patience:g} s: it is {seen}"
            raise TimeoutError(text) from None


def _reason_of(session: DetachedSession, otherwise: str) -> str:
    """Why a session ended while it was starting; ``otherwise`` if it does not end soon."""
    try:
        session.wait(_END_LIMIT)
        session.check()
    except TimeoutError:
        return otherwise
    except LaunchError as error:
        return str(error)
    return otherwise


def _kept(directory: str | None) -> str:
    """The last lines of an error's text: where state and log are, if they were kept."""
    return f"\n--- kept ---\n{directory}" if directory else ""


def _ended(failed: dict[int, int], code: int) -> str:
    ranks = ", ".join(f"rank {rank} with exit code {failed[rank]}" for rank in sorted(failed))
    return f"ended: {ranks}" if failed else f"ended with exit code {code}"


def _assign(values: Mapping[str, str], names: Iterable[str]) -> None:
    """Set variables of ``os.environ`` to their values in ``values``. Remove those that ``values`` lacks."""
    for name in names:
        if name in values:
            os.environ[name] = values[name]
        else:
            os.environ.pop(name, None)


class Starter(Protocol):
    """The type of ``flux_instance_factory``. Its keywords are those of Settings; it returns a running instance."""

    def __call__(self, size: int | None = None, /, **given: Unpack[SettingsKeywords]) -> FluxInstance:
        """Start an instance."""
        ...


class StartedInstance(FluxInstance):
    """An instance that runs from creation to ``stop()``, the end of a with statement, or the end of the program."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self.start()

    def begin(self) -> None:
        """Start the instance without waiting for it. Raises InstanceError."""
        _running.add(self)
        super().begin()

    def __enter__(self) -> FluxInstance:
        return self

    def _end(self) -> str | None:
        kept = super()._end()
        _running.discard(self)
        if not _running:
            forkserver.close_unless_kept()
        return kept


_running: set[StartedInstance] = set()
# Forget the instances in a forked child: they belong to the parent.
os.register_at_fork(after_in_child=_running.clear)


@atexit.register
def _stop_all() -> None:
    for instance in list(_running):
        instance.begin_stop()
    for instance in list(_running):
        instance.finish_stop()


def start(size: int | None = None, /, **given: Unpack[SettingsKeywords]) -> FluxInstance:
    """Start an instance: ``flux = pytest_flux.start(size=4)``, or ``with pytest_flux.start(size=4) as flux:``.

    It runs until ``flux.stop()``, the end of the with statement, or the end of the program. Keywords are those of
    Settings. Raises SettingsError, and InstanceError if the instance does not come up or ends with an error.
    """
    return StartedInstance(update(Settings(), with_size(size, given), "pytest_flux.start()"))
