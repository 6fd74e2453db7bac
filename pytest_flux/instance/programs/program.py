"""A stand-in for an executable, and the record of its launches.

The executable is a small script in a directory at the front of PATH. Jobs inherit PATH from their submitter, so the
script is found in jobs, batch scripts and nested instances alike. It runs ``system/stand_in.py``, a real process that
Flux can signal and time out. That process asks the test what to do, so that the answer can come from a closure.
"""

from __future__ import annotations

import shlex
import sys
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.client.control_connection import connect
from pytest_flux.client.hints import Hinting
from pytest_flux.instance.programs.outcome import Behaviour, Outcome
from pytest_flux.instance.programs.server import Server
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.system import clock_socket, stand_in
from pytest_flux.system.directories import make_socket_directory
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import _thread, open, os, shutil, tempfile

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job

_MAIN = """\
import posix, sys
sys.path.append(sys.argv[1])
from stand_in import main
posix._exit(main(sys.argv[2], sys.argv[3:]))
"""


class Call(Hinting):
    """One launch of a stand-in program. The tasks of a parallel job that pass the same arguments are one launch."""

    __module__ = "pytest_flux"

    argv: list[str]
    """The name of the program, followed by its arguments."""
    cwd: str
    """The working directory."""
    env: dict[str, str]
    """The environment. For a parallel launch, it is that of the task with the lowest rank."""
    job: Job | None
    """The innermost job in which the program ran, or None if it ran outside of any job."""

    def __init__(self, argv: list[str], cwd: str, env: dict[str, str], job: Job | None) -> None:
        self.argv, self.cwd, self.env, self.job = argv, cwd, env, job

    def __repr__(self) -> str:
        return f"<Call {shlex.join(self.argv)}{'' if self.job is None else f' in job {self.job}'}>"


class _Launch:
    """A call, and what its tasks need to agree on."""

    def __init__(self, call: Call, number: int, rank: int) -> None:
        self.call = call
        self.number = number
        self.lowest_rank = rank
        self.lock = _thread.allocate_lock()
        self.outcome: Outcome | None = None
        # The rank of the task that prints the output and writes the files.
        self.leader = rank


class Program(Hinting):
    """A stand-in for an executable, created by :meth:`FluxInstance.program`."""

    __module__ = "pytest_flux"

    name: str
    """The name of the executable."""
    path: str
    """The path of the executable, for code that does not search PATH."""
    calls: list[Call]
    """The launches so far, in order."""

    def __init__(
        self,
        instance: FluxInstance,
        name: str,
        function: Callable[[Call], object] | None,
        keywords: Mapping[str, Any],
    ) -> None:
        self.name = _checked_name(name)
        self.calls = []
        self._behaviour = Behaviour(self.name, function, keywords)
        self._instance = instance
        self._clock = instance.lifecycle.variables().get(clock_socket.VARIABLE, "")
        self._process = os.getpid()
        self._lock = _thread.allocate_lock()
        self._launches: dict[object, _Launch] = {}
        self._counts: Counter[object] = Counter()
        self._paths: dict[str, tuple[int, ...] | None] = {}
        self._errors: list[BaseException] = []
        self._server: Server | None = None
        # The rundir is removed even if pytest is killed. It has room for socket names of ten characters.
        is_ours = not instance.lifecycle.history.is_foreign
        self._rundir = instance.rundir
        self._directory = (
            tempfile.mkdtemp(prefix="program-", dir=self._rundir) if is_ours else make_socket_directory()
        )
        self._bin = os.path.join(self._directory, "bin")
        self.path = os.path.join(self._bin, self.name)
        try:
            self._install(f"{self._rundir}/p{self._directory[-8:]}" if is_ours else f"{self._directory}/socket")
        except BaseException:
            self.close()
            raise
        instance.lifecycle.programs.append(self)
        if instance.lifecycle.add_finalizer is not None:
            instance.lifecycle.add_finalizer(self._finish)

    def __repr__(self) -> str:
        return f"<Program {self.name}, {len(self.calls)} call{'s' * (len(self.calls) != 1)}>"

    def _install(self, address: str) -> None:
        directory = os.path.dirname(stand_in.__file__)
        command = shlex.join([sys.executable, "-I", "-S", "-c", _MAIN, directory, address, self.name])
        os.mkdir(self._bin)
        with open(self.path, "w", encoding="utf-8", errors="surrogateescape") as file:
            file.write(f'#!/bin/sh\nexec {command} "$@"\n')
        os.symlink(address, self.path + stand_in.LINK_SUFFIX)
        open(self.path + stand_in.RANKS_SUFFIX, "w").close()
        os.chmod(self.path, 0o700)
        if not os.access(self.path, os.X_OK):
            raise PermissionError(f"program({self.name!r}): {self._bin} does not allow executables; change TMPDIR")
        self._server = Server(address, self._answer)
        self.add_to(os.environ)

    def add_to(self, environ: Any) -> None:  # noqa: ANN401 - os.environ or a dict
        """Internal: put the program at the front of PATH in ``environ``."""
        environ["PATH"] = os.pathsep.join([self._bin, *self._other_places(environ.get("PATH", os.defpath))])

    def _other_places(self, path: str) -> list[str]:
        return [place for place in path.split(os.pathsep) if place != self._bin]

    def remove_from(self, environ: Any) -> None:  # noqa: ANN401 - os.environ or a dict
        """Internal: undo :meth:`add_to`."""
        if "PATH" in environ:
            environ["PATH"] = os.pathsep.join(self._other_places(environ["PATH"]))

    def _finish(self) -> None:
        if self in self._instance.lifecycle.programs:
            self._instance.lifecycle.programs.remove(self)
            self.close()
        self.check()

    def close(self) -> None:
        """Internal: remove the program."""
        self.remove_from(os.environ)
        # In a forked child, the program still belongs to the parent.
        if self._process == os.getpid():
            server, self._server = self._server, None
            if server is not None:
                server.close()
            shutil.rmtree(self._directory, ignore_errors=True)

    def check(self) -> None:
        """Internal: raise the first exception of the test's functions, which ran in another thread."""
        errors, self._errors = self._errors, []
        if errors:
            raise errors[0]

    # -- in the threads of the server

    def _answer(self, argv: list[str], cwd: str, environ: dict[Any, Any], pid: int) -> tuple[Any, ...]:
        env = {os.fsdecode(name): os.fsdecode(value) for name, value in environ.items()}
        try:
            launch, rank = self._find_launch(argv, cwd, env)
            with launch.lock:
                if launch.outcome is None:
                    launch.outcome = self._decide(launch)
                    if rank and (launch.outcome.stdout or launch.outcome.stderr) and _is_command_of_job(launch.call):
                        # Rank 0 is sure to come. Choosing it makes --label-io and per-task files predictable.
                        launch.leader = 0
        finally:
            self._instance.lifecycle.close_connection()
        outcome = launch.outcome if rank == launch.leader else Outcome(launch.outcome.takes, launch.outcome.status)
        alarm = clock_socket.alarm_request(outcome.takes, pid, or_real=False)
        return (self._clock, alarm, *outcome[:-1], dict(outcome.writes))

    def _decide(self, launch: _Launch) -> Outcome:
        try:
            return self._behaviour.decide(launch.call, launch.number)
        except BaseException as error:  # noqa: BLE001 - also pytest.fail(); check() raises it again
            import traceback

            self._errors.append(error)
            text = "".join(traceback.format_exception(error))
            return Outcome(status=stand_in.CANNOT_RUN, stderr=text.encode(errors="backslashreplace"))

    def _find_launch(self, argv: list[str], cwd: str, env: dict[str, str]) -> tuple[_Launch, int]:
        with self._lock:
            path = self._path_of(env.get("FLUX_URI", ""))
            # If pytest itself runs in a job, the tested code's subprocesses inherit the variables of that job.
            is_task = path is not None and env.get("FLUX_JOB_TMPDIR") != os.environ.get("FLUX_JOB_TMPDIR")
            is_task = is_task and "FLUX_JOB_ID" in env and env.get("FLUX_TASK_RANK", "").isdecimal()
            rank, key = 0, object()
            if path is not None and is_task:
                path, rank = (*path, parse_fluid(env["FLUX_JOB_ID"])), int(env["FLUX_TASK_RANK"])
                # If each task runs the program several times, the n-th runs of all tasks belong together.
                self._counts[path, tuple(argv), rank] += 1
                key = (path, tuple(argv), self._counts[path, tuple(argv), rank])
            launch = self._launches.get(key)
            if launch is None:
                launch = self._launches[key] = _Launch(
                    Call(argv, cwd, env, self._job(path)), len(self._launches), rank
                )
                self.calls.append(launch.call)
            elif rank < launch.lowest_rank:
                launch.lowest_rank, launch.call.cwd, launch.call.env = rank, cwd, env
            return launch, rank

    def _path_of(self, uri: str) -> tuple[int, ...] | None:
        """The ids of the jobs that lead from the test's instance to the one at ``uri``; None if there is no way."""
        socket = uri.removeprefix("local://")
        if uri == self._instance.uri or os.path.dirname(socket) == self._rundir:
            return ()
        if uri not in self._paths:
            self._paths[uri] = None
            with suppress(OSError):
                if uri.startswith("local://") and is_served(socket):
                    self._paths[uri] = self._ask_path(uri)
        return self._paths[uri]

    def _ask_path(self, uri: str) -> tuple[int, ...] | None:
        with connect(uri, self._instance.settings.timeout) as flux:
            # The brokers of an attached instance need not share a rundir.
            if flux.rpc("attr.get", {"name": "rundir"}, nodeid=0).get()["value"] == self._rundir:
                return ()
            jobid, parent = parse_fluid(flux.getattr("jobid")), self._path_of(flux.getattr("parent-uri"))
        return None if parent is None else (*parent, jobid)

    def _job(self, path: tuple[int, ...] | None) -> Job | None:
        job = self._instance.job(path[0]) if path else None
        for jobid in (path or ())[1:]:
            assert job is not None
            job = job._inner(jobid)
        return job


def _is_command_of_job(call: Call) -> bool:
    """Whether every task of the call's job runs the program, as opposed to a script that may run it."""
    with suppress(OSError):
        command = [] if call.job is None else call.job.command
        return bool(command) and [os.path.basename(command[0]), *command[1:]] == call.argv
    return False


def _checked_name(name: object) -> str:
    if not isinstance(name, str):
        raise TypeError(f"program({name!r}): expected the name of an executable, such as 'solver'")
    if "/" in name:
        way = f"use program({os.path.basename(name)!r}), and pass its .path to the code that needs a path"
        raise ValueError(f"program({name!r}): a stand-in is found through PATH, so its name has no slash; {way}")
    if name in ("", ".", "..") or "\0" in name:
        raise ValueError(f"program({name!r}): not a valid file name")
    if name == "flux":
        raise ValueError("program('flux'): the instance needs its own flux command")
    return name
