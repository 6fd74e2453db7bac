"""``--flux-workers``: run the workers of pytest-xdist as tasks of a Flux job, on all nodes of the instance.

For each worker, pytest-xdist asks execnet for a gateway, and communicates through it. execnet can start Python on
this host, through ssh, or behind a socket, and has no interface for other ways. So we replace one method,
``makegateway`` of xdist's group, for workers that would be local processes. Our method also returns a gateway of
execnet, started by execnet's own bootstrap. But its bytes go through our own connection
(:mod:`pytest_flux.plugin.features.xdist.transport`) to a task.

All tasks belong to one job, so they start together. We submit the job with the ``flux submit`` of the instance, so
that users can pass the options that they know in ``--flux-workers-args``. Each worker gets one core. If the instance
has fewer cores than workers, the job takes whole nodes, and spreads the workers over them.
"""

from __future__ import annotations

import contextlib
import queue
import re
import shlex
import socket
import sys
import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.client import Flux
from pytest_flux.client.connection import SYSTEM_URI
from pytest_flux.client.job_follow import JobFollower
from pytest_flux.client.resources import ResourceList
from pytest_flux.client.story import tell
from pytest_flux.client.system_instance import is_guest
from pytest_flux.instance.attached import attached_instance
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.history import own_jobs
from pytest_flux.instance.settings import Settings
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.isolation.hidden_flux import wants_namespace
from pytest_flux.plugin.features.xdist.lost_tests import LostTests
from pytest_flux.plugin.features.xdist.transport import ENVIRONMENT, Rendezvous
from pytest_flux.plugin.session import users_flux
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.hostlist import decode_hostlist
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.sandbox.system_instance import ISOLATE_BY
from pytest_flux.system import pipes
from pytest_flux.system.unpatched import shutil, subprocess, time

if TYPE_CHECKING:
    from pytest_flux.plugin.features.xdist.transport import Guest
    from pytest_flux.protocol.eventlog import Event

__tracebackhide__ = is_plain
# Not `-m`, which would import the plugin while the user's modules can still shadow those of the standard library.
_PROGRAM = (
    *(sys.executable, "-c"),
    (
        "from pytest_flux.environment.python_path import prefer_installed; prefer_installed(); "
        "from pytest_flux.plugin.features.xdist.worker_task import main; raise SystemExit(main())"
    ),
)
# Allow tasks to end at different times: one worker may finish long before the others.
_OPTIONS = ("--job-name=pytest", "-o", "exit-timeout=none")
# The options with which users choose the shape of the job themselves.
_OF_RESOURCES = re.compile(r"-[Nncgx]|--(nodes|ntasks|cores|gpus|exclusive|resources)")
_SUBMIT_LIMIT = 60.0
# Seconds after which we report why workers are missing, and the interval for polling their job.
_SILENCE, _INTERVAL = 5.0, 0.5
# Seconds within which a worker must connect, after the start of its job or the crash of the previous worker.
_DIAL_LIMIT = 60.0
# Seconds to wait for the last output of a crashed worker, which arrives through the job's log.
_OUTPUT_TIMEOUT = 3.0
_END_LIMIT, _CANCEL_LIMIT = 5.0, 20.0
_MOST_LINES = 200


class Job:
    """The job of the workers. A thread follows its output until it ends."""

    def __init__(self, uri: str, jobid: int) -> None:
        self.id = jobid
        self.has_started = threading.Event()
        self.has_ended = threading.Event()
        self.is_ending = False
        self.connections: list[socket.socket] = []
        self.names: dict[int, str] = {}
        self._lines: dict[int, list[str]] = {}
        self._partial: dict[tuple[int, str], str] = {}
        self._changed = threading.Condition()
        self._flux = Flux(uri)
        threading.Thread(target=self._follow, name="flux-workers", daemon=True).start()

    def _follow(self) -> None:
        follower = JobFollower(self._flux, self.id)
        follower.on_event = self._note
        follower.on_output = self._take
        try:
            follower.start()
            while not follower.done:
                self._flux.dispatch(None)
        except OSError:
            # The instance has ended, and the job with it. But workers can outlive a broken ssh connection.
            if not self._flux.uri.startswith("ssh://"):
                self._disconnect()
        finally:
            self.has_ended.set()
            self._flux.close()

    def _note(self, event: Event) -> None:
        if event["name"] == "start":
            self.has_started.set()
        elif event["name"] == "exception" and event["context"]["severity"] == 0:
            self.is_ending = True
        elif event["name"] in ("finish", "clean"):
            self._disconnect()

    def _disconnect(self) -> None:
        """End the connections to the tasks. A host that has fallen silent never closes them."""
        self.is_ending = True
        for connection in self.connections:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def _take(self, event: Event) -> None:
        if event["name"] == "log":
            _say(f"flux-shell: {event['context'].get('message', '')}")
        if event["name"] != "data":
            return
        piece = decode_io(event["context"])
        for task in decode_idset(piece.rank):
            text = self._partial.pop((task, piece.stream), "") + piece.data.decode(errors="replace")
            *lines, rest = text.split("\n")
            if piece.eof and rest:
                lines.append(rest)
            else:
                self._partial[task, piece.stream] = rest
            for line in lines:
                _say(f"[{self.names.get(task, f'task {task}')}] {line}")
            with self._changed:
                self._lines[task] = [*self._lines.get(task, []), *lines][-_MOST_LINES:]
                self._changed.notify_all()

    def forget(self, task: int) -> None:
        """Forget the output of a task, because another worker is starting in it."""
        with self._changed:
            self._lines.pop(task, None)

    def final_output(self, task: int) -> str:
        """Return the output of a task. First wait briefly for the message about the end of the worker."""

        def has_ended() -> bool:
            return any(line.startswith("pytest-flux: the worker") for line in self._lines.get(task, ()))

        with self._changed:
            self._changed.wait_for(has_ended, 0 if self.is_ending else _OUTPUT_TIMEOUT)
            return "\n".join(self._lines.get(task, ()))


def _say(line: str) -> None:
    """Print a line to the real standard error, as local workers do, even while output is captured."""
    with contextlib.suppress(OSError):
        pipes.write(2, f"{line}\n".encode(errors="replace"))


class FluxWorkers:
    """The workers of a run, from :meth:`start` to :meth:`close`.

    The object exists during the whole run, because xdist requests a new worker after each crash.
    """

    def __init__(self, config: pytest.Config, uri: str) -> None:
        self._config = config
        self._uri = uri
        self._instance = attached_instance(uri, Settings())
        self._rendezvous: Rendezvous | None = None
        self._job: Job | None = None
        self._group: Any = None
        self._make_other: Any = None
        self._tasks: dict[str, int] = {}
        self._successor: Guest | None = None

    def _connect(self) -> None:
        if self._instance.is_running:
            return
        try:
            self._instance.start()
        except InstanceError as error:
            raise pytest.UsageError(f"--flux-workers: {error}") from None

    def count_cores(self) -> int:
        """The number of cores of the instance, which is the number of workers for ``-n auto``. Raises UsageError."""
        self._connect()
        if is_guest(self._instance.client):
            text = "-n auto would take every core of a cluster that has other users: pass a number, such as -n 4"
            raise pytest.UsageError(f"--flux-workers: {text}")
        return max(self._resources().up.count("core"), 1)

    def _resources(self) -> ResourceList:
        return ResourceList.decode(self._instance.rpc("resource.sched-status", rank=0))

    @property
    def address(self) -> str:
        """The address at which processes on other hosts can connect to us; '' before the start."""
        return self._rendezvous.address if self._rendezvous is not None else ""

    # -- starting

    def start(self, group: Any, specs: Sequence[Any]) -> None:  # noqa: ANN401 - of execnet
        """Submit the job of the workers, and replace ``group.makegateway`` by our method. Raises UsageError."""
        local = [spec for spec in specs if spec.popen]
        for spec in local:
            changed = [name for name in ("python", "chdir", "nice", "env", "via") if getattr(spec, name, None)]
            if changed:
                raise pytest.UsageError(f"--flux-workers: --tx {spec}: {changed[0]}= has no effect on tasks of a job")
        self._connect()
        hosts = set(decode_hostlist(self._instance.getattr("hostlist")))
        self._rendezvous = Rendezvous(is_local=hosts == {socket.gethostname()})
        self._job = Job(self._uri, self._submit(len(local)))
        self._group = group
        self._make_other, group.makegateway = group.makegateway, self._make
        activation.register(self._config, LostTests(self._find_successor))

    def _submit(self, count: int) -> int:
        given = shlex.split(options.value_of(self._config, "workers_args"))
        inside = self._instance.env
        flux = shutil.which("flux", path=inside.get("PATH")) or "flux"
        argv = [flux, "submit", *_OPTIONS, *self._spread(count, given), *given, *_PROGRAM]
        # Pass the key in the environment, because other users can read command lines.
        environ = {**inside, ENVIRONMENT: self.address}
        environ[ISOLATE_BY] = "namespace" if wants_namespace(self._config) else "variables"
        # The workers' job is not a job of the tests, so their faults must not select it.
        environ.pop(own_jobs.VARIABLE, None)
        try:
            done = subprocess.run(
                argv,
                check=False,
                env=environ,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=_SUBMIT_LIMIT,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise pytest.UsageError(f"--flux-workers: {error}") from None
        if done.returncode:
            command = shlex.join(["flux", *argv[1 : -len(_PROGRAM)]])
            raise pytest.UsageError(f"--flux-workers: {command}: {done.stderr.strip() or done.returncode}")
        return self._instance.job(done.stdout.strip()).id

    def _spread(self, count: int, given: Sequence[str]) -> list[str]:
        """The options with which `flux submit` starts ``count`` tasks, or a few more tasks to fill nodes evenly."""
        if any(word.startswith("--tasks-per-") for word in given):
            return []
        up = self._resources().up
        if any(map(_OF_RESOURCES.match, given)) or count <= up.count("core"):
            return ["-n", str(count)]
        nodes = min(len(up), count)
        each = -(-count // nodes)
        _report(self._config, f"flux: {count} workers, {up.count('core')} cores: {each} on each of {nodes} nodes")
        return ["-N", str(nodes), f"--tasks-per-node={each}"]

    # -- gateways

    def _make(self, spec: Any) -> Any:  # noqa: ANN401 - of execnet
        """The replacement for ``execnet.Group.makegateway``."""
        if not spec.popen:
            return self._make_other(spec)
        from execnet import gateway_bootstrap

        group = self._group
        group.allocate_id(spec)
        spec.execmodel = spec.execmodel or group.remote_execmodel.backend
        guest, self._successor = self._successor or self._wait_for_guest(), None
        task = guest.about["task"]
        assert self._job is not None
        self._job.forget(task)
        self._job.names[task] = spec.id
        self._tasks[spec.id] = task
        gateway = gateway_bootstrap.bootstrap(_carrier(guest.connection, group.execmodel), spec)
        gateway.spec = spec
        group._register(gateway)
        return gateway

    def _find_successor(self) -> str:
        """Wait for the task that will replace a dead worker. If there is none, return the reason."""
        assert self._job is not None
        try:
            if self._successor is None or self._job.is_ending:
                self._successor = self._wait_for_guest()
        except pytest.UsageError as error:
            return str(error)
        return ""

    def _wait_for_guest(self) -> Guest:
        """Wait for the next task to connect. Raises UsageError if no more tasks will come."""
        assert self._rendezvous is not None
        assert self._job is not None
        silence = time.monotonic() + _SILENCE
        deadline = 0.0
        while True:
            with contextlib.suppress(queue.Empty):
                guest = self._rendezvous.guests.get(timeout=_INTERVAL)
                self._job.connections.append(guest.connection)
                if not self._job.is_ending:
                    return guest
            now = time.monotonic()
            if self._job.has_started.is_set():
                deadline = deadline or now + _DIAL_LIMIT
            if self._job.has_ended.is_set() or now > deadline > 0:
                what = "has ended" if self._job.has_ended.is_set() else "has not called"
                raise pytest.UsageError(f"--flux-workers: job {f58(self._job.id)} {what}\n{self._story()}")
            if now > silence and not deadline:
                silence = float("inf")
                _report(self._config, f"flux: job {f58(self._job.id)} of the workers: {self._story()}")

    def _story(self) -> str:
        assert self._job is not None
        try:
            return tell(self._instance.client, self._job.id)
        except OSError as error:
            return f"cannot reach its instance: {error}"

    def explain(self, worker: str, report: pytest.TestReport) -> None:
        """Add the worker's output, and how it ended, to the report of its crash."""
        task = self._tasks.get(worker)
        words = self._job.final_output(task) if self._job is not None and task is not None else ""
        if words:
            report.sections.append((f"flux: output of worker {worker} (task {task})", words))

    # -- closing

    def close(self) -> None:
        """End the remaining workers, and wait until their job has ended."""
        if self._rendezvous is not None:
            self._rendezvous.close()
        if self._job is not None:
            for connection in self._job.connections:
                connection.close()
        if self._job is not None and not self._job.has_ended.wait(_END_LIMIT):
            with contextlib.suppress(FluxError, OSError):
                self._instance.client.jobs.cancel(self._job.id, "pytest has ended")
            if not self._job.has_ended.wait(_CANCEL_LIMIT):
                _say(f"flux: job {f58(self._job.id)} of the workers did not finish within {_CANCEL_LIMIT:g} s")
        self._instance.kill()


def _carrier(connection: socket.socket, execmodel: Any) -> Any:  # noqa: ANN401 - of execnet
    """An I/O object of execnet that uses a connection instead of the pipes of a local process."""
    from execnet.gateway_base import Popen2IO

    class Carrier(Popen2IO):  # type: ignore[misc, unused-ignore]
        def __init__(self) -> None:
            super().__init__(connection.makefile("wb"), connection.makefile("rb"), execmodel)

        def write(self, data: bytes) -> None:
            with pipes.NoSigpipe():
                super().write(data)

        def close_write(self) -> None:
            with pipes.NoSigpipe(), contextlib.suppress(OSError):
                self.outfile.close()
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_WR)

        def close_read(self) -> None:
            self.infile.close()
            connection.close()

        def wait(self) -> None:
            """Do nothing: execnet has already waited for the end of the connection, and so of the worker."""

        def kill(self) -> None:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    return Carrier()


def _report(config: pytest.Config, line: str) -> None:
    terminal: Any = config.pluginmanager.get_plugin("terminalreporter")
    if terminal is not None:
        terminal.ensure_newline()
        terminal.write_line(line)
        # Flush the line: otherwise a CI log would show it only after the wait.
        terminal.flush()


def uri_of(config: pytest.Config) -> str:
    """The URI of the instance that runs the workers. Raises UsageError."""
    uri: str = options.value_of(config, "uri") or users_flux.enclosing_uri(config)
    if not uri:
        # Do not fall back to the system instance: the user may have forgotten `flux alloc`. Nor advise --flux-uri,
        # which also gives that instance to the tests.
        raise pytest.UsageError(
            "--flux-workers: FLUX_URI is not set: run pytest inside an instance; or, on a login node, set "
            f"FLUX_URI={users_flux.system_uri(config) or SYSTEM_URI}"
        )
    return users_flux.route_to(config, uri)
