"""Support for pytest-xdist: all workers share one instance, which ends with the controller that started them.

The lifeline of a shared instance is a descriptor that becomes readable when the controller ends, for whatever reason
(:mod:`pytest_flux.launcher.liveness_fifo`). Workers that are tasks of a Flux job (``worker_job.py``)
may be on other hosts. Their lifeline is an additional connection to the controller, on which nothing is ever sent.
They share an instance with the other workers on their node, and the last of these workers stops it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin.features.xdist import flux_workers
from pytest_flux.plugin.instances import rundirs
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.settings import options
from pytest_flux.system.directories import discard_tree
from pytest_flux.system.unpatched import fcntl, os, tempfile

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings
    from pytest_flux.plugin.instances.sharing.registry import Lease

_INPUT = "flux_shared"
_NODE = pytest.StashKey["_Node"]()
_LIVENESS_FIFO = pytest.StashKey[int]()
_DIAL_LIMIT = 30.0


# -- in the controller


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:  # noqa: ANN401 - of pytest-xdist
    """Give a worker the directory of shared instances, and the file that shows whether the controller runs."""
    config, workerinput = node.config, node.workerinput
    if flux_workers.invite(config, workerinput):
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
            if _LIVENESS_FIFO not in config.stash:
                config.stash[_LIVENESS_FIFO] = liveness_fifo.announce(path)
            workerinput[_INPUT] = (directory, path)


def _directory(config: pytest.Config) -> str | None:
    # Use the directory that contains the temporary directories of all workers: pytest itself removes it.
    factory = pytest_private.tmp_path_factory(config)
    return None if factory is None else f"{factory.getbasetemp()}/flux-shared"


def controller(config: pytest.Config) -> str:
    """The file that shows whether the controller is running; '' if it is not on this host."""
    _, path = getattr(config, "workerinput", {}).get(_INPUT, ("", ""))
    return path if os.path.exists(path) else ""


@pytest.hookimpl(trylast=True)
def pytest_flux_close(config: pytest.Config) -> None:
    """Stop the shared instances after all workers have exited. On another host, the last worker does that."""
    if node := config.stash.get(_NODE, None):
        node.leave()
    if hasattr(config, "workerinput") or not pytest_private.has_workers(config):
        return
    directory = _directory(config)
    if directory is not None and os.path.isdir(directory):
        from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry

        InstanceRegistry(directory).stop_all()
    if _LIVENESS_FIFO in config.stash:
        os.close(config.stash[_LIVENESS_FIFO])
        del config.stash[_LIVENESS_FIFO]


# -- in a worker


def pytest_flux_first_request(config: pytest.Config) -> None:
    """Let the instances of this worker end with the controller."""
    from pytest_flux.launcher import forkserver

    forkserver.guard(controller(config))


def pytest_flux_shared_maker(config: pytest.Config) -> Callable[[Settings], FluxInstance] | None:
    """A function that attaches to the shared instance with given settings; None outside of workers.

    If no worker has started the instance yet, the function starts it. It raises InstanceError. No shared instance
    outlives the controller. Workers take turns through file locks, and without those they do not share.
    """
    from pytest_flux.system.file_locks import has_locks

    workerinput = getattr(config, "workerinput", {})
    limit = options.value_of(config, "max_instances")
    if flux_workers.ADDRESS in workerinput:
        node = config.stash.get(_NODE, None)
        if node is None:
            if not has_locks(tempfile.gettempdir()):
                return None
            node = config.stash[_NODE] = _Node(workerinput[flux_workers.ADDRESS])
        directory = node.directory

        def lifeline() -> int:
            from pytest_flux.plugin.features.xdist.transport import LIFELINE, dial

            return dial(workerinput[flux_workers.ADDRESS], {LIFELINE: True}, _DIAL_LIMIT).detach()

    elif (path := controller(config)) and has_locks(os.path.dirname(path)):
        directory, _ = workerinput[_INPUT]

        def lifeline() -> int:
            from pytest_flux.launcher import liveness_fifo

            return liveness_fifo.watch(path)

    else:
        return None

    def take(settings: Settings) -> Lease:
        from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry

        descriptor = lifeline()
        try:
            return InstanceRegistry(directory, limit, rundirs.parent_of(config)).lease(settings, descriptor)
        finally:
            os.close(descriptor)

    def attach(settings: Settings) -> FluxInstance:
        from pytest_flux.instance.flux_instance import FluxInstance
        from pytest_flux.plugin.instances.sharing.leased import SharedLifecycle

        return FluxInstance(lifecycle=SharedLifecycle(settings, take))

    return attach


class _Node:
    """The directory that the workers on one node share. The last worker removes it."""

    def __init__(self, address: str) -> None:
        from pytest_flux.plugin.features.xdist.transport import USERS, node_directory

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
        from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry

        try:
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                InstanceRegistry(self.directory).stop_all()
                discard_tree(self.directory)
        finally:
            os.close(self._lock)
