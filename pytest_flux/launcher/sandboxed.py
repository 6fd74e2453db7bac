"""Start brokers in a sandbox, as children of the supervisor, which stays outside to clean up.

bubblewrap remains as the parent of its command, and neither forwards signals nor reports a death by signal. So it
does not wrap the brokers themselves. Its command is a *starter*, which spawns them in the usual way, reports their
process ids and exits. The supervisor is a subreaper and adopts them, so everything else works as without a sandbox.
"""

from __future__ import annotations

import json
import marshal
import resource
import sys
from collections.abc import Callable, Sequence
from typing import NoReturn

from pytest_flux.launcher import warm_python
from pytest_flux.launcher.directories.rundir import Rundir
from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.lifeline import Lifeline
from pytest_flux.launcher.spawn import Launch, Spawner
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.sandbox import SandboxError, is_inside
from pytest_flux.system.directories import make_directory
from pytest_flux.system.optional_features import become_subreaper
from pytest_flux.system.unpatched import open, os

_OUTPUT_ATTRIBUTES = ("content.dump", "log-filename")


class SandboxSpawner(Spawner):
    """Creates the sandbox of a spec, and starts brokers in it. Brokers documents the arguments."""

    def __init__(
        self, spec: LaunchSpec, engine: Engine, group: int, lifeline: Lifeline, found: Callable[[Rundir], None]
    ) -> None:
        # The starter imports this module too, and does not need these.
        from pytest_flux.sandbox.policy import Policy
        from pytest_flux.sandbox.view import create_sandbox, directory_in

        assert spec.size is not None
        assert spec.sandbox is not None
        super().__init__(engine, spec.size, group, lifeline, wrap=True, at_once=1)
        self._spec = spec
        self._engine = engine
        if not become_subreaper():
            raise LaunchError("sandbox: this system lacks subreapers (prctl(2)): run the test on a Linux kernel")
        directory = directory_in(lifeline.rundir.path)
        make_directory(directory)
        if spec.rundir_create:
            # The user's own rundir may stay.
            status = os.stat(directory)
            found(Rundir(directory, True, directory, (status.st_dev, status.st_ino)))
        policy = Policy(*spec.sandbox)
        if lifeline.rundir.link_parent:
            # Nested instances may put their sockets beside the link.
            policy = policy._replace(writable=(*policy.writable, os.path.dirname(lifeline.rundir.path)))
        try:
            self._sandbox = create_sandbox(lifeline.rundir.path, policy)
        except SandboxError as error:
            raise LaunchError(f"sandbox: {error}") from None
        self._check_outputs()
        warm_python.compile_commands()

    def _check_outputs(self) -> None:
        for name, _, value in (setting.partition("=") for setting in self._spec.setattrs):
            if name in _OUTPUT_ATTRIBUTES and value not in ("", "auto"):
                path = os.path.abspath(value)
                if self._sandbox.is_private(path) or not self._sandbox.is_writable(path):
                    raise LaunchError(f"{name}={value}: the sandbox protects this path; use one below tmp_path")

    def spawn(self, launches: Sequence[Launch]) -> None:
        """See Spawner."""
        from pytest_flux.sandbox.bubblewrap import explain_failure
        from pytest_flux.system.unpatched import subprocess

        cwd = os.getcwd() if self._sandbox.has_directory(os.getcwd()) else "/"
        python = self._sandbox.python
        _, *arguments = warm_python.command(__name__, "run_starter")
        with self._sandbox.command(cwd) as (prefix, inputs), open(os.dup(2), "wb") as log:
            request = {
                "spec": tuple(self._spec),
                "engine": tuple(self._engine),
                "group": self._group,
                "lifeline": self._lifeline.descriptor,
                "rundir": tuple(self._lifeline.rundir),
                "open_files": self._limits.original,
                "log": log.fileno(),
                "launches": [
                    (each.rank, each.argv, {**each.environ, "PYTEST_FLUX_PYTHON": python}, each.channel)
                    for each in launches
                ],
            }
            done = subprocess.run(
                [*prefix, python, *arguments],
                input=marshal.dumps(request),
                capture_output=True,
                env=warm_python.environ(),
                pass_fds=(*inputs, log.fileno(), self._lifeline.descriptor, *(each.channel for each in launches)),
                check=False,
            )
        if done.returncode or not done.stdout:
            raise LaunchError(f"sandbox: {explain_failure(os.fsdecode(done.stderr))}")
        # Python may have printed something while it started.
        pids, problem = json.loads(done.stdout.splitlines()[-1])
        for launch, pid in zip(launches, pids, strict=True):
            launch.pid = pid
        if problem:
            raise LaunchError(problem)


def run_starter() -> NoReturn:
    """In the sandbox, spawn the brokers of the request on stdin, and write their process ids to stdout."""
    if not is_inside():
        sys.exit("it has run its command without a sandbox")
    request = marshal.loads(sys.stdin.buffer.read())
    spec, engine = LaunchSpec(*request["spec"]), Engine(*request["engine"])
    if spec.clock:
        warm_python.preload_clock()
    warm_python.preload()
    # The supervisor reads our pipes to their end, so the brokers must not inherit them.
    answer = os.dup(1)
    for descriptor, stream in ((os.open(os.devnull, os.O_RDWR), 0), (request["log"], 1), (request["log"], 2)):
        os.dup2(descriptor, stream)
    resource.setrlimit(resource.RLIMIT_NOFILE, request["open_files"])
    lifeline = Lifeline(request["lifeline"], Rundir(*request["rundir"]))
    launches, problem = [Launch(*each) for each in request["launches"]], ""
    try:
        count = len(launches)
        Spawner(engine, spec.size or 0, request["group"], lifeline, wrap=bool(spec.wrap), at_once=count).spawn(
            launches
        )
    except LaunchError as error:
        problem = str(error)
    with open(answer, "w", encoding="ascii") as file:
        file.write("\n" + json.dumps([[launch.pid for launch in launches], problem]))
    os._exit(0)
