"""Support for pytest-xdist: all workers share one instance, which ends with the controller that started them.

The lifeline of a shared instance is a descriptor that becomes readable when the controller ends, for whatever reason
(:mod:`pytest_flux.launcher.liveness_fifo`). Workers that are tasks of a Flux job (``worker_job.py``)
may be on other hosts. Their lifeline is an additional connection to the controller, on which nothing is ever sent.
They share an instance with the other workers on their node, and the last of these workers stops it.
"""

from __future__ import annotations

import contextlib
import re
import threading
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin import options
from pytest_flux.system.unpatched import fcntl, os

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings
    from pytest_flux.plugin.sharing.registry import Lease
    from pytest_flux.plugin.xdist.worker_job import FluxWorkers

_INPUT = "flux_shared"
_TASK = "flux_workers"
_WORKERS = pytest.StashKey["FluxWorkers"]()
_NODE = pytest.StashKey["_Node"]()
_PRESENCE = pytest.StashKey[int]()
_DIAL_LIMIT = 30.0


# -- in the controller


def check(config: pytest.Config) -> None:
    """Raise UsageError if plugins need threads but none can start, or if ``--flux-workers`` is used wrongly."""
    _check_threads(config)
    if hasattr(config, "workerinput") or not options.value_of(config, "workers"):
        if options.value_of(config, "workers_args") and not options.value_of(config, "workers"):
            raise pytest.UsageError("--flux-workers-args: this has an effect with --flux-workers only")
        return
    if not config.pluginmanager.hasplugin("xdist"):
        raise pytest.UsageError("--flux-workers: pytest-xdist is not installed")
    # `-n0` is valid: it turns workers off.
    if config.getoption("numprocesses", None) is None and not config.getoption("tx", None):
        raise pytest.UsageError("--flux-workers: how many? Add -n N, or -n auto for all cores of the instance")


def _check_threads(config: pytest.Config) -> None:
    """Raise UsageError if a plugin needs threads, but none can start. Otherwise the plugin would show a traceback.

    Threads cannot start in old container runtimes, which forbid clone3(2), and at the limit of processes.
    """
    if hasattr(config, "workerinput") or not config.pluginmanager.hasplugin("xdist"):
        return
    users = {}
    if config.getoption("numprocesses", None) or config.getoption("tx", None):
        users["pytest-xdist"] = "-n0"
    if config.pluginmanager.hasplugin("rerunfailures"):
        # pytest-rerunfailures starts a thread whenever pytest-xdist is installed.
        users["pytest-rerunfailures"] = "-p no:rerunfailures"
    try:
        if users:
            thread = threading.Thread(target=int)
            thread.start()
            thread.join()
    except RuntimeError:
        raise pytest.UsageError(
            f"no thread can start here, but {' and '.join(users)} need threads: add {' '.join(users.values())}, or"
            " raise `ulimit -u`, or use a newer container runtime (older ones forbid clone3)"
        ) from None


def _workers_of(config: pytest.Config) -> FluxWorkers | None:
    """The workers that are tasks of a job; None if workers are local processes. Raises UsageError."""
    if hasattr(config, "workerinput") or not options.value_of(config, "workers"):
        return None
    workers = config.stash.get(_WORKERS, None)
    if workers is None:
        from pytest_flux.plugin.xdist.worker_job import FluxWorkers, uri_of

        workers = config.stash[_WORKERS] = FluxWorkers(config, uri_of(config))
    return workers


def count(config: pytest.Config) -> int | None:
    """The number of workers for ``-n auto``; None without ``--flux-workers``."""
    workers = _workers_of(config)
    return None if workers is None else workers.count_cores()


def start(config: pytest.Config, specs: Sequence[Any]) -> None:
    """Start a worker for each of these specs."""
    workers = _workers_of(config)
    if workers is not None:
        session: Any = config.pluginmanager.get_plugin("dsession")
        workers.start(session.nodemanager.group, specs)


def explain(report: Any) -> None:  # noqa: ANN401 - with what pytest-xdist adds
    """Add what we know about the worker to the report of its crash."""
    node: Any = getattr(report, "node", None)
    workers: Any = None if node is None else node.config.stash.get(_WORKERS, None)
    if workers is not None:
        workers.explain(node.gateway.id, report)


def close(config: pytest.Config) -> None:
    """In the controller, end the workers that are tasks of a job. In a worker, release the shared instances."""
    workers = config.stash.get(_WORKERS, None)
    if workers is not None:
        workers.close()
    node = config.stash.get(_NODE, None)
    if node is not None:
        node.leave()


def invite(config: pytest.Config, workerinput: dict[str, Any]) -> None:
    """Give a worker the directory of shared instances, and the file that shows whether the controller runs."""
    workers = config.stash.get(_WORKERS, None)
    if workers is not None:
        workerinput[_TASK] = workers.address
        return
    directory = _directory(config)
    if directory is not None:
        from pytest_flux.launcher import liveness_fifo
        from pytest_flux.system.process_table import process_ids

        if not process_ids():
            # Workers that share an instance must know whether the others still run. In a container without /proc,
            # they cannot find that out, so they do not share.
            return

        path = f"{directory}-controller"
        # Without FIFOs on this file system, workers do not share instances.
        with contextlib.suppress(OSError):
            if _PRESENCE not in config.stash:
                config.stash[_PRESENCE] = liveness_fifo.announce(path)
            workerinput[_INPUT] = (directory, path)


def _directory(config: pytest.Config) -> str | None:
    # Use the directory that contains the temporary directories of all workers: pytest itself removes it.
    factory = getattr(config, "_tmp_path_factory", None)
    return None if factory is None else f"{factory.getbasetemp()}/flux-shared"


def controller(config: pytest.Config) -> str:
    """The file that shows whether the controller is running; '' if it is not on this host."""
    _, path = getattr(config, "workerinput", {}).get(_INPUT, ("", ""))
    return path if os.path.exists(path) else ""


# -- in a worker


def is_task(config: pytest.Config) -> bool:
    """Whether this process is a worker that is a task of a job."""
    return _TASK in getattr(config, "workerinput", {})


def settle_here(config: pytest.Config) -> None:
    """In a worker on another host, ignore ``--basetemp`` if its parent directory does not exist on that host."""
    option: Any = config.option
    if is_task(config) and option.basetemp and not os.path.isdir(os.path.dirname(option.basetemp)):
        option.basetemp = None


def shared_maker(config: pytest.Config) -> Callable[[Settings], FluxInstance] | None:
    """A function that attaches to the shared instance with given settings; None outside of workers.

    If no worker has started the instance yet, the function starts it. It raises InstanceError. No shared instance
    outlives the controller.
    """
    workerinput = getattr(config, "workerinput", {})
    limit = options.value_of(config, "max_instances")
    if _TASK in workerinput:
        node = config.stash.get(_NODE, None)
        if node is None:
            node = config.stash[_NODE] = _Node(workerinput[_TASK])
        directory = node.directory

        def lifeline() -> int:
            from pytest_flux.plugin.xdist.transport import LIFELINE, dial

            return dial(workerinput[_TASK], {LIFELINE: True}, _DIAL_LIMIT).detach()

    elif path := controller(config):
        directory, _ = workerinput[_INPUT]

        def lifeline() -> int:
            from pytest_flux.launcher import liveness_fifo

            return liveness_fifo.watch(path)

    else:
        return None

    def take(settings: Settings) -> Lease:
        from pytest_flux.plugin.sharing.registry import Store

        descriptor = lifeline()
        try:
            return Store(directory, limit).lease(settings, descriptor)
        finally:
            os.close(descriptor)

    def attach(settings: Settings) -> FluxInstance:
        from pytest_flux.instance.flux_instance import FluxInstance
        from pytest_flux.plugin.sharing.leased import SharedLifecycle

        return FluxInstance(lifecycle=SharedLifecycle(settings, take))

    return attach


class _Node:
    """The directory that the workers on one node share. The last worker removes it."""

    def __init__(self, address: str) -> None:
        from pytest_flux.plugin.xdist.transport import USERS, node_directory

        self.directory = node_directory(address)
        self._path = f"{self.directory}/{USERS}"
        self._lock = self._enter()

    def _enter(self) -> int:
        while True:
            os.makedirs(self.directory, mode=0o700, exist_ok=True)
            with contextlib.suppress(FileNotFoundError):
                descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
                fcntl.flock(descriptor, fcntl.LOCK_SH)
                with contextlib.suppress(FileNotFoundError):
                    if os.path.samestat(os.stat(self._path), os.fstat(descriptor)):
                        return descriptor
                # The last worker has just removed the file: try again.
                os.close(descriptor)

    def leave(self) -> None:
        """Stop the instances and remove the directory, unless another worker is still using them."""
        from pytest_flux.plugin.sharing.registry import Store
        from pytest_flux.system.unpatched import shutil

        try:
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                Store(self.directory).stop_all()
                shutil.rmtree(self.directory, ignore_errors=True)
        finally:
            os.close(self._lock)


# -- groups


def group(items: list[pytest.Item]) -> None:
    """For ``--dist=loadgroup``, group tests by the settings of their instances. Existing groups are kept."""
    from pytest_flux.instance.settings import describe
    from pytest_flux.plugin import resolve_settings

    for item in items:
        if (
            resolve_settings.FIXTURE in getattr(item, "fixturenames", ())
            and item.get_closest_marker("xdist_group") is None
        ):
            wanted = resolve_settings.of_item(item)
            if wanted is not None and not wanted.is_fresh:
                # Remove special characters: before pytest-xdist 3.9, the name of the group becomes a part of the
                # test's id.
                item.add_marker(pytest.mark.xdist_group(_plain(describe(wanted.settings))))


def has_groups_in_ids() -> bool:
    """Whether pytest-xdist reads the group of a test from its id. Since 3.9, workers send the groups separately."""
    from importlib.metadata import version

    return tuple(map(int, re.findall(r"\d+", version("pytest-xdist"))[:2])) < (3, 9)


def name_groups(items: list[pytest.Item]) -> None:
    """Add the names of groups to the ids of tests if pytest-xdist needs them there, but has failed to add them.

    pytest-xdist 3.8 writes them to ``item._nodeid``, which pytest 9.2 no longer reads.
    """
    if not has_groups_in_ids():
        return
    for item in items:
        marks = list(item.iter_markers("xdist_group"))
        names = {str(mark.args[0] if mark.args else mark.kwargs.get("name", "default")) for mark in marks}
        suffix = f"@{'_'.join(sorted(names))}"
        node_id: Any = getattr(item, "_id", None)
        if names and node_id is not None and not item.nodeid.endswith(suffix):
            setattr(item, "_id", type(node_id).parse(item.nodeid + suffix))  # noqa: B010 - private to pytest


def _plain(text: str) -> str:
    return re.sub(r"[^\w=.,:-]+", "", text)


def stop_shared(config: pytest.Config) -> None:
    """In the controller, after all workers have ended, stop the shared instances."""
    directory = _directory(config)
    if directory is not None and os.path.isdir(directory):
        from pytest_flux.plugin.sharing.registry import Store

        Store(directory).stop_all()
    if _PRESENCE in config.stash:
        os.close(config.stash[_PRESENCE])
        del config.stash[_PRESENCE]
