"""A running instance as a Python object: start it, use it, stop it."""

from __future__ import annotations

import contextlib
import errno
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from types import CodeType, TracebackType
from typing import TYPE_CHECKING, Any, Literal, NoReturn, get_args, overload

from pytest_flux import _host, bindings
from pytest_flux.client.control_connection import connect, find_spared_uri
from pytest_flux.client.hints import EMBEDDED_MARKER, Hinting, nearest
from pytest_flux.client.jobs import job_id
from pytest_flux.client.kvs import PRIMARY
from pytest_flux.client.own_requests import own_requests
from pytest_flux.client.timeouts import time_for_response
from pytest_flux.clock.errors import MovingClock
from pytest_flux.clock.patching.debuggers import despite_pauses
from pytest_flux.environment import environ_changes
from pytest_flux.environment.login_node import SYSTEM_URI
from pytest_flux.environment.mpi_variables import without_copied, without_inherited
from pytest_flux.instance import admin, overlay_status, peers
from pytest_flux.instance.brokers import BrokerHandle
from pytest_flux.instance.errors import (
    BindingsError,
    InstanceError,
    NamingKvs,
    ProgramFailed,
    check_command,
    missing_attribute,
    naming_rank,
)
from pytest_flux.instance.events import Events
from pytest_flux.instance.history.sources import JobSource
from pytest_flux.instance.job import Job, JobList, JobTimeout
from pytest_flux.instance.job_arrival import Arrival
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.instance.log import InstanceLog, LogText, tail
from pytest_flux.instance.other_names import OTHER_NAMES
from pytest_flux.instance.program_runner import ProgramRunner
from pytest_flux.instance.run_keywords import check_keywords
from pytest_flux.instance.settings import NAMES, Settings, describe, wrap_words
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.hidden_values import Environment
from pytest_flux.protocol.literals import OverlayStatus
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.system.unpatched import os, subprocess

if TYPE_CHECKING:
    from datetime import timedelta
    from pathlib import Path  # noqa: TID251 - for the test itself
    from typing import Unpack

    from pytest_flux.client import Flux
    from pytest_flux.client.jobs import HasJobspec, JobId
    from pytest_flux.client.kvs import Kvs
    from pytest_flux.client.nodes import Nodes
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.clock.clock import InstanceClock
    from pytest_flux.clock.driving.stalls import StallWatch
    from pytest_flux.findings.rejection_log import Rejection
    from pytest_flux.instance.environ_blocks.block import OpenAllocation
    from pytest_flux.instance.fault_injection.injector import Faults
    from pytest_flux.instance.other_users.users import OtherUsers
    from pytest_flux.instance.programs.outcome import ProgramKeywords
    from pytest_flux.instance.programs.program import Call, Program
    from pytest_flux.instance.run_keywords import Arguments, RunKeywords
    from pytest_flux.instance.settings import SettingsKeywords
    from pytest_flux.instance.submission import AllocationKeywords, Command, Submission, SubmitKeywords

OVERLAY_STATUS = get_args(OverlayStatus)


class FluxInstance(Hinting):
    """A Flux instance with ``settings.size`` brokers.

    In a test, the fixture ``flux_instance`` is already running. Call it to start another instance, with any keywords
    of :class:`Settings`: ``flux_instance(size=4, recovery="dump.tar", rundir=tmp_path)``. Plain commands then reach
    the new instance.

    Elsewhere, use it as a context manager, or call :meth:`start` and :meth:`stop`. The instance is killed if the
    process that started it exits.

    ``FluxInstance(Settings(size=2), keep=True)`` keeps the rundir, state and log after shutdown, at :attr:`kept_at`.
    If you later set :attr:`keep` to False, they are kept only after an error. ``durable=True`` stores the state on
    disk so that it survives the death of rank 0, and ``trace=True`` adds PMI traffic to the log.

    Internal: ``output`` and ``lifeline`` are for the plugin.
    """

    _others = OTHER_NAMES
    _is_owner = False
    # Lets the plugin find out how the instance is used. run() passes its command.
    _on_use: Callable[..., None] | None = None

    def __init__(
        self,
        settings: Settings | None = None,
        *,
        keep: bool = False,
        durable: bool = False,
        trace: bool = False,
        output: InstanceLog | None = None,
        lifeline: int | None = None,
        lifecycle: Lifecycle | None = None,
        **misplaced: NoReturn,
    ) -> None:
        if misplaced or (settings and not isinstance(settings, Settings)):
            given = ", ".join(f"{name}={misplaced[name]!r}" for name in misplaced) or "size=2"
            raise TypeError(
                f"FluxInstance() takes a Settings object; use `with pytest_flux.start({given}) as flux:`, or"
                f" @pytest.mark.flux({given}) on a test that requests flux_instance"
            )
        self.lifecycle = lifecycle or Lifecycle(
            settings or Settings(), keep=keep, durable=durable, trace=trace, output=output, lifeline=lifeline
        )
        self._with_blocks: list[contextlib.ExitStack] = []
        peers.add(self)

    @property
    def lifecycle(self) -> Lifecycle:
        """Internal: the processes, files and connections of the instance. Every use of it goes through here.

        :meta private:
        """
        if on_use := self._on_use:
            on_use()
        return self._lifecycle

    @lifecycle.setter
    def lifecycle(self, lifecycle: Lifecycle) -> None:
        self._lifecycle = lifecycle

    def __repr__(self) -> str:
        state = f"at {self.uri}" if self.is_running else "not running"
        # If the instance is attached, its settings do not contain its size.
        shape = describe(self.settings) if self.size == self.settings.size else f"size={self.size}"
        return f"<FluxInstance {shape}, {state}>"

    if not TYPE_CHECKING:
        # Hide the method from type checkers: otherwise they would accept any attribute name.
        def __setattr__(self, name: str, value: object) -> None:
            if name in NAMES:
                how = f"@pytest.mark.flux({name}={value!r}), or flux_instance_factory({name}={value!r})"
                raise AttributeError(f"{name}={value!r}: settings cannot be changed on an instance; use {how}")
            object.__setattr__(self, name, value)

    def __call__(self, size: int | None = None, /, **given: Unpack[SettingsKeywords]) -> FluxInstance:
        """In a test, start another instance, exactly as ``flux_instance_factory`` does: ``flux_instance(size=2)``."""
        other: FluxInstance = self.lifecycle.fixture_host.start_another(size, given)
        return other

    def __enter__(self) -> FluxInstance:
        self.start()
        self._with_blocks.append(self.lifecycle.enter_block(self._entered))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if (faults := self.lifecycle.injected.faults) is not None:
                faults._end_with_run()
            self._check_and_stop(sys._getframe(1).f_code if error is None else None)
        finally:
            if self._with_blocks:
                self._with_blocks.pop().close()
            self.lifecycle.leave()
            self.lifecycle.host.block_ended(self.lifecycle)

    @property
    def size(self) -> int:
        """The number of brokers."""
        return self.lifecycle.run.size

    # -- start and stop

    def start(self) -> None:
        """Start the instance unless it is running, and wait until it is. Raises InstanceError.

        After a stop, a fixture's instance gets its stand-ins, planned faults and conditions back. If rank 0 has
        exited or is shutting down, this first does what :meth:`stop` does, and raises the same errors.
        """
        if self.lifecycle.run.has_lost_leader():
            self._check_and_stop(sys._getframe(1).f_code if sys.exc_info()[1] is None else None)
        if not self.lifecycle.is_of_fixture:
            self.lifecycle.findings.withheld = ("job-limit",)
        was_running = self.lifecycle.is_running
        self.lifecycle.start()
        if environ_changes.open_blocks():
            from pytest_flux.instance.environ_blocks import follow_restart

            follow_restart(self.lifecycle)
        if not was_running:
            self.lifecycle.enter_until_stop()
        _host.current().instance_started(self)

    def stop(self) -> None:
        """Shut the instance down in an orderly way. Raises InstanceError if it exits with an error.

        The errors of stand-ins, faults and conditions are also raised here.
        """
        try:
            self._check_and_stop(sys._getframe(1).f_code if sys.exc_info()[1] is None else None)
        finally:
            self.lifecycle.leave()

    def _check_and_stop(self, caller: CodeType | None) -> None:
        """``caller`` is None if an exception is being handled, which an error of a fault must not replace."""
        was_running = self.lifecycle.is_running
        try:
            if caller is not None and self.lifecycle.injected.faults is not None:
                self.lifecycle.injected.faults.check(caught_in=caller)
        finally:
            programs = list(self.lifecycle.injected.programs)
            try:
                if was_running:
                    self.lifecycle.host.before_stop(self.lifecycle, is_kill=False)
            finally:
                self.lifecycle.stop()
            for program in programs:
                program.check()
        unreported = self.lifecycle.findings.unreported
        limits = list(dict.fromkeys(str(each) for each in unreported if each.code in ("job-limit", "system-limit")))
        if caller is not None and was_running and limits:
            first, *others = limits
            raise InstanceError(f"{first} (and {len(others)} more like it)" if others else first)

    def kill(self, rank: int | None = None) -> None:
        """Kill the instance immediately; this is not reported as an error. With ``rank``, kill only that broker.

        This is a crash of Flux: the programs that a test has started beside the instance run on until its teardown.
        """
        if rank is None:
            if self.is_running:
                self.lifecycle.host.before_stop(self.lifecycle, is_kill=True)
            self.lifecycle.kill()
        else:
            self.brokers[rank].kill()

    # -- properties

    @property
    def settings(self) -> Settings:
        """The settings with which the instance was started."""
        return self.lifecycle.settings

    @settings.setter
    def settings(self, settings: Settings) -> None:
        self.lifecycle.settings = settings

    @property
    def keep(self) -> bool:
        """Whether the instance's directory is kept after the instance stops."""
        return self.lifecycle.keep

    @keep.setter
    def keep(self, keep: bool) -> None:
        self.lifecycle.keep = keep

    @property
    def kept_at(self) -> str | None:
        """The directory that was kept after the instance stopped, or None."""
        return self.lifecycle.kept_at

    @property
    def directory(self) -> str | None:
        """The directory that was created for the instance and may be kept, or None."""
        return self.lifecycle.run.directory

    @property
    def statedir(self) -> str | None:
        """The directory with the instance's state, or None if the state is lost when rank 0 exits."""
        return self.lifecycle.run.statedir

    @property
    def is_running(self) -> bool:
        """Whether the instance has been started and not stopped."""
        return self.lifecycle.is_running

    @property
    def is_suspended(self) -> bool:
        """Whether rank 0 is known to be suspended (SIGSTOP), so that requests would time out."""
        return self.lifecycle.is_suspended

    @property
    def rundir(self) -> str:
        """The directory that contains the instance's sockets. A path from ``rundir=`` is returned as given."""
        path, given = self.lifecycle.run.long_rundir, self.settings.rundir
        return path if given is None or self.lifecycle.pid is None else os.fspath(given)

    @property
    def uri(self) -> str:
        """The FLUX_URI of this instance: the address at which rank 0 accepts clients."""
        return self.lifecycle.uri

    @property
    def brokers(self) -> Sequence[BrokerHandle]:
        """The brokers, indexed by rank. Use them to kill, suspend, restart or inspect a broker."""
        return self.lifecycle.brokers

    @property
    def client(self) -> Flux:
        """A connection to rank 0, created on first use. Each thread and each forked process has its own.

        If you close it, as ``with`` does, the next use creates a new one.
        """
        return self.lifecycle.client if self._is_owner else self.lifecycle.run.user_client

    @property
    def owner(self) -> FluxInstance:
        """The same instance with the owner's rights, for set-up: ``flux_instance.owner.run("flux queue stop")``."""
        view = FluxInstance(lifecycle=self.lifecycle)
        view._is_owner, view._on_use = True, self._on_use
        return view

    @property
    def _endpoint(self) -> str:
        """The URI for programs and connections that have the rights of this object."""
        return find_spared_uri(self.lifecycle.run.owner_uri) if self._is_owner else self.uri

    @property
    def log(self) -> LogText:
        """The output of the brokers and the launcher so far."""
        return self.lifecycle.run.log

    def log_tail(self) -> str:
        """The last log lines of each rank and of the launcher."""
        return tail(self.log)

    # -- programs

    @property
    def env(self) -> dict[str, str]:
        """A copy of ``os.environ`` with the instance's ``FLUX_URI``, and its `flux` command on ``PATH``.

        It lacks the ``PMI_*``, ``PMIX_*`` and ``PALS_*`` values that this process has inherited from an MPI launcher,
        except for ``PMIX_MCA_*``. It also lacks an inherited ``I_MPI_PMI_LIBRARY``.
        """
        return self._for_programs(without_inherited(os.environ))

    def _find_open_allocation(self) -> OpenAllocation | None:
        if not environ_changes.open_blocks():
            return None
        from pytest_flux.instance.environ_blocks import open_allocation

        return open_allocation(self.lifecycle)

    @property
    def _allocation(self) -> OpenAllocation | None:
        """The open allocation in which the programs of this object run. Those of the owner stay outside."""
        return None if self._is_owner else self._find_open_allocation()

    def _for_programs(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Add the variables of the open allocation to ``environ``, or else those of the instance."""
        allocation = self._allocation
        return self._entered(environ) if allocation is None else allocation.add_variables(environ)

    def _entered(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Add the variables of the instance to ``environ``."""
        from pytest_flux.client.environment import enter

        environ = environ_changes.outside_implicit_blocks(environ)
        self.lifecycle.findings.failed_calls.note_client()
        # `wrap` may contain `env NAME=VALUE`. Then NAME has that value in the brokers, so programs get it as well.
        wrapped = [word.partition("=")[0] for word in wrap_words(self.settings) if "=" in word]
        entered = enter(environ, self._endpoint, self.lifecycle.run.variables(), wrapped)
        return Environment(self.lifecycle.program_environ(entered))

    @contextlib.contextmanager
    def environ(self) -> Iterator[None]:
        """Return a context manager that sets ``os.environ`` to :attr:`env`, but keeps an MPI launcher's variables.

        Use it for code under test that runs in this process. Inside it, ``import flux`` finds the installed Flux's
        bindings, or the pure-Python replacement. New processes get this environment with every start method of
        multiprocessing; the running workers of a pool keep theirs.

        Blocks in several threads may overlap. The process has only one environment, which is that of the newest
        open block. If the instance is restarted, its open blocks get the new address.
        """
        from pytest_flux.instance.environ_blocks import entering

        # This may wait for the instance, so do it before other threads have to wait for us.
        self.lifecycle.run.variables()
        with entering(self.lifecycle, lambda: self._for_programs(os.environ)):
            yield

    @contextlib.contextmanager
    def allocation(
        self, *, conf: Mapping[str, Any] | None = None, **how: Unpack[AllocationKeywords]
    ) -> Iterator[Job]:
        """Run a ``with`` block inside a new allocation, as in ``with flux.allocation(nodes=4) as job:``.

        In the block, plain commands, ``flux.Flux()``, :attr:`env` and :meth:`run` are where the shell of `flux alloc`
        would be. The other members stay outside; the steps are in ``job.jobs``. The end of the block cancels the
        steps that are left, and waits for the job. A virtual clock is moved as far as the start and the end need.

        Keywords are those of :meth:`submit`, except for the job's streams. ``num_tasks`` counts slots, and ``nodes``
        without it requests whole nodes. ``conf`` configures the allocation's instance, like `flux alloc --conf`, with
        nested mappings. A delay such as ``{"pytest-flux": {"state-wait": "20s"}}`` needs embedded brokers.

        Raises FluxError if the job is rejected, JobLookupError if it fails before its instance is ready, and
        JobTimeout if it cannot start.
        """
        from pytest_flux.instance.allocation import check_conf, inside, make_submission

        job = self._submit(make_submission(how, check_conf(conf, self.lifecycle), self._submission))
        with inside(job, how, self.lifecycle, self._entered):
            yield job

    def path(self, path: str | os.PathLike[str]) -> Path:
        """Return the Path through which the test creates or reads a file of the sandbox, such as ``/p/scratch/in``.

        Links are followed as in the sandbox. Raises ValueError for a place that jobs cannot write to, such as the
        target of a link that leads out of a copied directory; :meth:`program` replaces such a link. In a copy, both
        methods make a read-only directory writable until the next :meth:`submit` or :meth:`run`.
        """
        from pytest_flux.sandbox.access import path_for_test

        return path_for_test(self.lifecycle.run.sandbox, os.fspath(path))

    def program(
        self,
        name: str | os.PathLike[str],
        function: Callable[[Call], object] | None = None,
        /,
        **how: Unpack[ProgramKeywords],
    ) -> Program:
        """Put a stand-in for the executable ``name`` on PATH, for jobs and subprocesses, until the test finishes.

        If ``name`` is a path, such as ``"./solver"``, tasks whose command is that path run the stand-in, whether or
        not the file exists. A relative path starts at the task's working directory. This needs embedded brokers.
        In a directory of the ``sandbox``, the file is also created, so that any program can call it.

        A launch ``takes`` some time (seconds, ``"2h"`` or a timedelta; virtual if the instance has a clock). Then it
        ``writes`` files (a mapping from paths, relative to its working directory, to contents), prints ``stdout``
        and ``stderr``, and exits with ``status`` (negative for death by a signal). In a parallel job, every task
        waits and exits, but only one writes and prints.

        Each keyword also accepts a list with a value for each launch, of which the last repeats, or a function that
        computes the value from the Call. ``function`` gets the Call at the start of each launch, in a thread of the
        test, and may return an exit code or a dict of these keywords. If a function raises an exception, the launch
        exits with code 126 and the exception is raised again at the end of the test; ``sys.exit()`` only sets the
        exit code.

        ``on_signal`` maps signals to reactions, as in ``on_signal={"USR1": {"takes": "3m", "status": 75}}``. A
        reaction has the keywords above, and replaces the rest of the run, unless it has ``"resume": True``.

        ``ranks`` maps task ranks to keywords that apply to these tasks alone, as in ``ranks={3: {"status": 1}}``.
        With ``reads_stdin=True``, the program waits for the end of its input before it starts.

        With ``exec``, every task records its call, and then becomes another program. Pass its ``argv``, or a function
        that computes it from the Call, once for each launch. The stand-in's own name means the real program on PATH,
        and a missing program gives exit code 127. ``exec`` excludes ``function`` and the other keywords.
        """
        from pytest_flux.instance.programs.program import Program

        before, program = dict(os.environ), Program(self, name, function, how)
        _host.current().environ_changed(before, lambda: program not in self.lifecycle.injected.programs)
        return program

    @overload
    def run(
        self, argv: Arguments, *, text: Literal[True] = True, input: str | None = None, **options: Unpack[RunKeywords]
    ) -> subprocess.CompletedProcess[str]: ...

    @overload
    def run(
        self, argv: Arguments, *, text: Literal[False], input: bytes | None = None, **options: Unpack[RunKeywords]
    ) -> subprocess.CompletedProcess[bytes]: ...

    @overload
    def run(
        self, argv: Arguments, *, text: bool, input: str | bytes | None = None, **options: Unpack[RunKeywords]
    ) -> subprocess.CompletedProcess[Any]: ...

    def run(self, argv: Any, *more: NoReturn, **options: Any) -> subprocess.CompletedProcess[Any]:
        """Run a program in the instance's environment and wait for it to exit.

        Accepts the arguments of ``subprocess.run``. A string is run by a shell. Both streams are captured, unless you
        pass ``stdout=`` or ``stderr=``: to capture them merged, pass ``stdout=PIPE, stderr=STDOUT``. The output is
        text, with invalid UTF-8 replaced by U+FFFD; pass ``text=False`` for bytes. ``env=`` replaces the
        environment, except for the instance's ``FLUX_URI`` and `flux` command. Exceptions raised for ``check=True``
        and ``timeout=`` include the output. There is no timeout by default. A timeout also kills the
        descendants of the program, unless they have cleared or overwritten their environment; its jobs keep running.

        Two keywords differ from those of :meth:`submit`: there, ``env=`` adds to the environment, and ``input=`` is a
        path instead of the data. ``env={**os.environ, "NAME": "value"}`` means the same in both.
        """
        check_command("run", argv, more)
        check_keywords(options)
        if isinstance(argv, (list, Iterator)):
            # The result and the errors keep the command.
            argv = list(argv)
        if on_use := self._on_use:
            on_use(argv)
        options["env"] = self._environ_of_run(options.get("env"))
        return ProgramRunner(self.lifecycle, self._stall_watch).run(argv, options)

    def _environ_of_run(self, given: Mapping[str, str] | None) -> Mapping[str, str]:
        if given is None:
            return self.env
        if self._allocation is None and self._endpoint in map(given.get, ("FLUX_URI", SYSTEM_URI)):
            # This is a copy of `self.env`, in which the caller may have changed PATH on purpose.
            return without_copied(given)
        return self._for_programs(without_copied(given))

    def _stall_watch(self) -> StallWatch | None:
        """A watch for a call that blocks, if the instance has a clock which this process does not follow."""
        has_clock = self.settings.clock is not None or "clock.mode" in self.settings.attrs
        if not has_clock or not self.lifecycle.is_running:
            return None
        from pytest_flux.clock.driving.stalls import StallWatch

        return None if self.clock._driver() else StallWatch(self.uri, self.settings.timeout)

    def dump(self, path: str | os.PathLike[str]) -> None:
        """Write the KVS to an archive, like `flux dump`; a new file gets mode 0600. Raises CalledProcessError."""
        target = os.fsdecode(path)
        if target.startswith("-"):
            # The command would take it for an option, or for stdout.
            target = f"./{target}"
        # The archive is the test's own file, so this command does not run in the sandbox.
        argv = ["flux", "dump", "--quiet", target]
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "errors": "replace", "timeout": None}
        with own_requests():
            environ = self.owner.env
        runner = ProgramRunner(self.lifecycle, self._stall_watch)
        done = runner.execute(argv, {**options, "env": environ, "umask": 0o077})
        if done.returncode:
            raise ProgramFailed(done.returncode, argv, done.stdout, done.stderr)

    # -- services

    def rpc(
        self,
        topic: str,
        payload: dict[str, Any] | None = None,
        *,
        rank: int = NODEID_ANY,
        timeout: Timeout | None = None,
    ) -> dict[str, Any]:
        """Send a request to ``rank`` or the nearest broker, and return the response. Raises FluxError."""
        wait = self.lifecycle.timeout_or_default(timeout)
        with naming_rank(topic, rank, self.size):
            return self.client.rpc(topic, payload, nodeid=rank).get(wait)

    def getattr(self, name: str) -> str:
        """Return a broker attribute of rank 0. Raises FluxError (ENOENT) if it does not exist."""
        try:
            return self.client.getattr(name)
        except FluxError as error:
            if error.errnum != errno.ENOENT:
                raise
            names = self.client.rpc("attr.list", nodeid=0).get(self.settings.timeout)["names"]
            raise missing_attribute(name, names) from None

    def events(self, topic: str = "", timeout: Timeout | None = None) -> Events:
        """Subscribe to events whose topic starts with ``topic``, using a separate connection."""
        seconds = self.lifecycle.timeout_or_default(timeout)
        return Events(connect(self.uri, time_for_response(seconds), as_owner=self._is_owner), topic, seconds)

    @property
    def clock(self) -> InstanceClock:
        """The virtual clock. Requires ``clock="manual"`` or ``clock="auto"``."""
        from pytest_flux.clock.clock import ClockError, InstanceClock

        if self.settings.clock is None and "clock.mode" not in self.client.lsattr():
            text = 'pass clock="manual", as in @pytest.mark.flux(clock="manual")'
            raise ClockError(f"this instance uses the system clock, which cannot be moved; {text}")
        return InstanceClock(lambda: self.lifecycle.client, self.settings.timeout)

    @property
    def faults(self) -> Faults:
        """The fault injector, as in ``flux_instance.faults.add(drain(rank=2, at="3m"))``."""
        if self.lifecycle.injected.faults is None:
            from pytest_flux.instance.fault_injection.injector import Faults

            self.lifecycle.injected.faults = Faults(self.owner)
        return self.lifecycle.injected.faults

    @property
    def kvs(self) -> Kvs:
        """The key-value store: ``put``, ``get``, ``ls``, ``watch``, ..."""
        run, connections = self.lifecycle.run, self.lifecycle.run.connections

        def reconnect() -> Flux | None:
            # The store must not act on another process of rank 0.
            if run.is_over or run.connections is not connections:
                return None
            return self.client

        # Name the primary namespace. Otherwise FLUX_KVS_NAMESPACE would apply, which is set if pytest runs in a job.
        return NamingKvs(self.client, PRIMARY, reconnect)

    @property
    def resources(self) -> dict[str, Any]:
        """The state of the resources, as a dict with the keys R, drain, online, offline, exclude and torpid."""
        return self.client.rpc("resource.status", nodeid=0).get(self.settings.timeout)

    def submit(
        self, command: Command | Mapping[str, Any] | HasJobspec, *more: NoReturn, **how: Unpack[SubmitKeywords]
    ) -> Job:
        """Submit a command, or a complete jobspec (RFC 14). A shell runs a command that is a string, as in ``run``.

        Keywords are those of flux-core's ``JobspecV1.from_command``, and most long options of `flux submit`:
        ``num_tasks`` (default: one for each of ``nodes``), ``nodes``, ``cores_per_task``, ``gpus_per_task``,
        ``exclusive``, ``time_limit`` (in seconds, or as in RFC 23), ``env`` (added to our environment),
        ``environment`` (instead of it), ``cwd``, ``name``, ``queue``, ``bank``, ``input``, ``output``, ``error``
        (paths), ``label_io``, ``unbuffered``, ``dependency`` (``"afterok:ƒ2oLkTLb"``), ``begin_time`` (a datetime, or
        seconds since the epoch), ``requires`` (RFC 35), ``attributes``, ``shell_options`` (both by dotted path),
        ``urgency``, ``flags`` (``"waitable,debug"``). Raises TypeError for others.

        Two keywords differ from those of :meth:`run`: there, ``env=`` replaces the environment, and ``input=`` is the
        data instead of a path. ``stdin=`` is a clearer name for the path.

        A relative ``cwd`` starts at the current directory, unless it exists only from the directory in which the
        instance was started. Other relative paths start at ``cwd``.
        """
        return self._submit(self._submission(command, more, how))

    def _submit(self, submission: Submission) -> Job:
        jobid = self.client.jobs.submit(submission.jobspec, urgency=submission.urgency, flags=submission.flags)
        return self._own_job(jobid)

    def _submission(
        self, command: Command | Mapping[str, Any] | HasJobspec, more: Sequence[object], how: SubmitKeywords
    ) -> Submission:
        """Check the arguments of :meth:`submit`, prepare the sandbox, and build the request."""
        from pytest_flux.instance.submission import Submission

        check_command("submit", command, more)
        if self.settings.sandbox_copy:
            from pytest_flux.sandbox.read_only import lock_all

            lock_all()
        # A complete jobspec has its own environment.
        environ = {}
        if not isinstance(command, dict):
            inherited = environ_changes.outside_implicit_blocks(without_inherited(os.environ))
            environ = self.lifecycle.job_environ(inherited)
        submission = Submission(command, how, environ, self._resolve_cwd)
        submission.jobspec = self.lifecycle.history.with_mark(submission.jobspec)
        return submission

    def _resolve_cwd(self, cwd: str) -> str:
        from pytest_flux.instance.job_directory import resolve_cwd

        return resolve_cwd(cwd, self.lifecycle)

    def submit_mock(
        self,
        runtime: float | str | timedelta,
        *,
        status: int = 0,
        exception: str | None = None,
        **how: Unpack[SubmitKeywords],
    ) -> Job:
        """Submit a job that runs no tasks and finishes after ``runtime`` (seconds, ``"8h"`` or a timedelta).

        The job exits with ``status``. With ``exception="init"`` it fails before it starts, and with
        ``exception="run"`` as soon as it starts. Other keywords are as for :meth:`submit`. With a virtual clock, mock
        jobs take no real time.

        As in flux-core, the return code is -15 if the job is canceled, and -14 if it times out. Assert on its
        ``status``, or use a stand-in to get the code of a real process.
        """
        from pytest_flux.client.jobspec import MOCK_COMMAND, set_mock
        from pytest_flux.clock.clock import seconds_of
        from pytest_flux.instance.submission import Submission

        submission = Submission(MOCK_COMMAND, how, resolve_cwd=self._resolve_cwd)
        set_mock(submission.jobspec, seconds_of(runtime), status=status, exception=exception)
        return self.submit(submission.jobspec, urgency=submission.urgency, flags=submission.flag_names)

    def job(self, jobid: JobId) -> Job:
        """Return the job with the given id, in any encoding (RFC 19). A guest cannot read another user's job.

        For a Job of another instance, such as the one that has written a dump, return the job with its id here.
        """
        if isinstance(jobid, Job):
            if jobid._enclosing is not None:
                assert isinstance(jobid._enclosing, Job)
                enclosing = self.job(jobid._enclosing)
                return jobid if enclosing is jobid._enclosing else enclosing._inner(jobid.id)
            if jobid._lifecycle in (None, self.lifecycle):
                return jobid
        if not self._is_owner and self.uri != self.lifecycle.run.owner_uri and self._is_of_other_user(job_id(jobid)):
            return self._job_of_other_user(job_id(jobid))
        return self._own_job(job_id(jobid))

    def _is_of_other_user(self, jobid: int) -> bool:
        request = {"id": jobid, "attrs": ["userid"]}
        try:
            with own_requests():
                job = self.lifecycle.client.rpc("job-list.list-id", request).get()["job"]
            return bool(job["userid"] != os.getuid())
        except FluxError:
            # The job does not exist, or has been purged.
            return False

    def _job_of_other_user(self, jobid: int) -> Job:
        """A job that is read with the rights of the guest."""
        source = JobSource(lambda: self.client, has_ascii_ids=self.lifecycle.history.has_ascii_ids)
        return Job(jobid, lambda: self.client, self.settings.timeout, source, epoch=self.lifecycle.epoch.of(jobid))

    def _own_job(self, jobid: int) -> Job:
        """A job that is controlled with the owner's rights, which for the user's own jobs are the user's."""
        history = self.lifecycle.history
        return Job(
            jobid,
            history.connect,
            self.settings.timeout,
            history,
            lifecycle=self.lifecycle,
            epoch=self.lifecycle.epoch.of(jobid),
            stall_watch=self._stall_watch,
        )

    @property
    def jobs(self) -> JobList:
        """Every job submitted since the test started, by any program, in order. Purged jobs are included.

        The jobs of a dump or statedir come first; :attr:`Job.is_saved` tells them from new ones.

        In a reused instance, this omits the jobs of class, module, package and session fixtures. To check those, read
        the list inside the fixture. After a restart, :attr:`rejections` covers only the new run.
        """
        jobs = JobList(self.lifecycle.history.jobs(self._own_job, with_saved=True))
        if not jobs:
            self.lifecycle.host.no_jobs_listed(self.lifecycle)
        return jobs

    @property
    def _new_jobs(self) -> JobList:
        """The jobs for which a test is responsible. Teardowns, filters, reports and faults ignore saved ones."""
        return JobList(self.lifecycle.history.jobs(self._own_job))

    @property
    def rejections(self) -> list[Rejection]:
        """Every submission that was rejected since the test started, in order, including those inside batch jobs."""
        rejections = self.lifecycle.history.rejections()
        if rejections is None:
            remedy = "assert on the stderr of the submitting command"
            if self.settings.broker != "embedded" and self.lifecycle.engine() != "embedded":
                remedy = f"set broker='embedded', or {remedy}. {EMBEDDED_MARKER}"
            raise RuntimeError(
                f"rejections are recorded only by a running embedded instance that was started for tests; {remedy}"
            )
        return rejections

    def wait_all(self, timeout: Timeout | None = None) -> JobList:
        """Wait until all :attr:`jobs` have finished, including those submitted meanwhile, and return them.

        A manual clock is moved as far as necessary. Raises JobTimeout, which describes the unfinished jobs.

        Unlike ``assert job.wait()``, ``assert wait_all()`` only shows that there is a job, which may have failed. To
        assert success, call :meth:`Job.check` on each job. If the tested code submits in the background, first call
        :meth:`wait_job`.
        """
        from pytest_flux.instance.all_jobs import NoJobs, wait_all

        lifecycle = self.lifecycle
        if (allocation := self._find_open_allocation()) is not None:
            raise RuntimeError(
                f"wait_all() would wait for the allocation {allocation.job} itself, whose block is still open; "
                "wait for the steps in job.jobs, or call wait_all() after the block"
            )

        def wait() -> None:
            with MovingClock(), own_requests():
                wait_all(self.lifecycle.history, lambda: self.jobs, self.lifecycle.timeout_or_default(timeout))

        try:
            if timeout is None:
                despite_pauses(wait)
            else:
                wait()
        except (ConnectionError, JobTimeout) as error:
            if history := self.lifecycle.injected.fault_history:
                note = f"the last fault: {history[-1][1]}"
                if isinstance(error, JobTimeout):
                    raise JobTimeout(f"{error}\n{note}") from None
                error.strerror = f"{error.strerror} ({note})"
            raise
        return self.jobs or NoJobs(partial(lifecycle.host.looped_over_no_jobs, lifecycle))

    def wait_job(self, job: int | str, timeout: Timeout | None = None) -> Job:
        """Wait until the tested code has submitted a job, and return it.

        ``job`` is a name, or a position in the order of submission, counting from 1. A name selects the oldest
        unfinished job of that name, or else the last one. Raises JobTimeout, which lists the jobs that have arrived.
        This moves a manual clock only inside ``follow()``.
        """
        history = self.lifecycle.history
        arrival = Arrival(job, history.ids, self._own_job, history.job_names(self.lifecycle.run.leader_restarts))
        seconds = self.lifecycle.timeout_or_default(timeout)
        if (watch := self._stall_watch()) is not None:
            watch.note_call(None if timeout is None else seconds)
        wait = partial(arrival.wait_in_instance, history, seconds, watch)
        try:
            return despite_pauses(wait) if timeout is None else wait()
        except TimeoutError:
            text = arrival.describe_timeout(history, seconds)
            if (allocation := self._allocation) is not None:
                text += f"\nto wait for a step of the allocation {allocation.job}, call job.wait_job({job!r})"
            raise JobTimeout(text) from None

    def cancel_all(self, note: str | None = None) -> None:
        """Cancel all :attr:`jobs` that have not finished. Like :meth:`Job.cancel`, wait until they have stopped."""
        from pytest_flux.instance.all_jobs import cancel_all

        cancel_all(self.lifecycle.client, lambda: self.jobs, note)

    @property
    def other_users(self) -> OtherUsers:
        """Simulated users, whose jobs compete with the test's: ``other_users.fill(waiting=100)``."""
        from pytest_flux.instance.other_users.users import OtherUsers

        if self.lifecycle.history.is_foreign:
            raise RuntimeError("other_users needs an instance that was started for tests, not one from --flux-uri")
        return OtherUsers(
            lambda: self.lifecycle.client, self._own_job, is_embedded=self.lifecycle.engine() == "embedded"
        )

    def drain(
        self,
        nodes: Nodes | None = None,
        reason: str | None = None,
        *,
        queue: str | None = None,
        job: JobId | None = None,
        node: int | None = None,
    ) -> None:
        """Stop new jobs from starting on nodes: a rank, a host name, ``"0-3"``, ``"gpu[1-4]"`` or a list.

        Instead of ``nodes``, ``queue`` selects all nodes of a queue, and ``job`` one node of a job: its last, or the
        one with the index ``node``. ``job`` is a Job, an id, a name, or a number counting from 1.
        """
        admin.drain(
            self.lifecycle.client, admin.NodeSelection(nodes, queue, job, node, lambda: self._new_jobs), reason
        )

    def undrain(
        self,
        nodes: Nodes | None = None,
        *,
        queue: str | None = None,
        job: JobId | None = None,
        node: int | None = None,
    ) -> None:
        """Let new jobs start on drained nodes again. Select them as for :meth:`drain`."""
        admin.undrain(self.lifecycle.client, admin.NodeSelection(nodes, queue, job, node, lambda: self._new_jobs))

    def stop_queue(self, name: str | None = None, reason: str | None = None) -> None:
        """Stop starting the jobs of one queue, or of all queues. Submissions are still accepted."""
        admin.set_queue(self.lifecycle.client, name, start=False, reason=reason)

    def start_queue(self, name: str | None = None) -> None:
        """Start one queue, or all queues."""
        admin.set_queue(self.lifecycle.client, name, start=True)

    def handle(self) -> Any:  # noqa: ANN401 - flux.Flux has no types
        """Return a ``flux.Flux`` handle. Skips the test if Flux's Python bindings cannot be imported."""
        try:
            with bindings.importable(self.env) as places:
                flux = bindings.import_flux(places)
        except ImportError as error:
            raise BindingsError(f"cannot import Flux's Python bindings: {error}") from None
        return bindings.open_handle(flux, self._endpoint)

    def wait_status(self, status: OverlayStatus, *, rank: int = 0, timeout: Timeout | None = None) -> None:
        """Wait until the overlay network below ``rank`` is full, partial, degraded, lost or offline.

        A rank is lost if its broker has died, and offline if that has shut down or never joined. As in
        `flux overlay status`, the ranks below it have the same status.

        Raises TimeoutError, which names the present status, and ValueError for an unknown status.
        """
        if status not in OVERLAY_STATUS:
            raise ValueError(f"wait_status({status!r}): {nearest(status, OVERLAY_STATUS)}")
        with naming_rank("overlay.health", rank, self.size):
            overlay_status.wait_status(self.uri, status, rank, self.lifecycle.timeout_or_default(timeout))
