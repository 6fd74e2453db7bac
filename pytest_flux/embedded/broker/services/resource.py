"""`resource`: the resources of the instance, and draining of ranks (RFC 44; flux-core's modules/resource)."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn

from pytest_flux.embedded.broker.core.service import ALL, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.resource.acquire import Acquisition
from pytest_flux.embedded.broker.resource.config import check_config, load_resources, load_topologies
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.limits import MAX_NODES
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Handler
    from pytest_flux.embedded.broker.resource.inventory import Inventory
    from pytest_flux.protocol.message import Message


class ResourceService(Service):
    """The service of rank 0.

    ``is_scheduled`` returns whether the built-in scheduler uses the resources, or will use them.
    """

    name = "resource"
    check_config = staticmethod(check_config)

    def __init__(
        self, router: Router, log: BrokerLog, inventory: Inventory, is_scheduled: Callable[[], bool]
    ) -> None:
        super().__init__(router, log)
        self._is_scheduled = is_scheduled
        self._inventory = inventory
        self._acquisition: Acquisition | None = None
        inventory.on_change.append(self._online_changed)

    @method("status", roles=ALL)
    def status(self, request: Request) -> Answer:
        """→ ``{R, drain: {idset: {timestamp, reason}}, online, offline, exclude, torpid}``."""
        inventory = self._inventory
        return {
            "R": _plain(inventory.resources),
            "drain": inventory.drains.encode(),
            "online": encode_idset(inventory.online),
            "offline": encode_idset(inventory.offline),
            "exclude": encode_idset(inventory.excluded),
            "torpid": encode_idset(inventory.torpid),
        }

    @method("sched-status", roles=ALL)
    def sched_status(self, request: Request) -> Answer:
        """→ ``{all, down, allocated}``, each an R."""
        inventory = self._inventory
        usable = inventory.usable()
        sets = {"all": usable, "down": usable.select(inventory.down()), "allocated": inventory.allocated()}
        return {name: _plain(resources) for name, resources in sets.items()}

    @method("get")
    def get(self, request: Request) -> Answer:
        """→ ``{R, method}``."""
        return {"R": self._inventory.resources.encode(), "method": self._inventory.method}

    @method("drain")
    def drain(self, request: Request) -> Answer:
        """``{targets, reason?, mode?}`` → empty. ``targets`` is an idset or hostlist.

        ``inventory.MODES`` has the possible values of ``mode``.
        """
        self._inventory.drain(*self._drain_request(request))
        return None

    @method("undrain")
    def undrain(self, request: Request) -> Answer:
        """``{targets, reason?, mode?}`` → empty."""
        self._inventory.undrain(*self._drain_request(request))
        return None

    @staticmethod
    def _drain_request(request: Request) -> tuple[str, str | None, str | None]:
        return request.field("targets", str), request.field("reason", str, None), request.field("mode", str, None)

    @method("reload")
    def reload(self, request: Request) -> Answer:
        """``{path, xml, force}`` → empty: read R from a file, or topologies from a directory. Jobs keep their R."""
        path, force = request.field("path", str), request.field("force", bool)
        if "\0" in path:
            raise FluxError(errno.EPROTO, f"path {path!r} contains a NUL character")
        load = load_topologies if request.field("xml", bool) else load_resources
        try:
            resources = load(path)
        except OSError as error:
            raise FluxError(error.errno or errno.EIO, f"{path}: {error.strerror}") from None
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        size = self.router.apparent_size
        if max(resources, default=-1) >= size and not force:
            text = f"resource object contains ranks execeeding size={size} (override with -f))"
            raise FluxError(errno.EINVAL, text)
        if self._acquisition is not None or "sched" in self.router.services:
            # A scheduler cannot switch to other resources, because RFC 28 has no message for that.
            raise FluxError(errno.EBUSY, "resources are busy (unload scheduler?)")
        self._inventory.define(resources, "reload")
        return None

    @method("acquire")
    def acquire(self, request: Request) -> Later:
        """→ ``{resources, up}``, then each change: ``{up?, down?, shrink?, expiration?}``. For schedulers only.

        EBUSY if another scheduler has acquired the resources.
        """
        if self._acquisition is not None or self._is_scheduled():
            raise FluxError(errno.EBUSY)
        self._acquisition = Acquisition(self._inventory, request)
        return self.hold(request)

    @method("acquire-cancel")
    def acquire_cancel(self, request: Request) -> Later:
        """``{matchtag}``: end the acquire request with that tag."""
        return self.cancel(request)

    @method("acquire-mute")
    def acquire_mute(self, request: Request) -> Answer:
        """→ empty. From now on, the scheduler is not notified of changes. Called during a shutdown."""
        self._inventory.is_muted = True
        return None

    @method("monitor-waitup", waits=True)
    def monitor_waitup(self, request: Request) -> Answer | Later:
        """``{up}`` → an empty response, sent once exactly ``up`` ranks are online."""
        up = request.field("up", int)
        if not 0 <= up <= self._inventory.size:
            raise FluxError(errno.EPROTO, "up value is out of range")
        return None if up == len(self._inventory.online) else self.hold(request)

    @method("monitor-force-down")
    def monitor_force_down(self, request: Request) -> Answer:
        """``{ranks}`` → empty: mark ranks as offline, whatever the state of their brokers. For tests."""
        self._inventory.force_down(request.idset("ranks", MAX_NODES))
        return None

    @method("fake-power")
    def fake_power(self, request: Request) -> Later:
        """``{ranks, on}`` → empty: switch fake nodes off, which ends their jobs, or on again. Not in flux-core.

        ENOENT if the instance has no ``[fake-resources]``, EINVAL if it has no such rank.
        """
        ranks = request.field("ranks", str, None) or str(request.field("rank", int))
        on, nodes = request.field("on", bool), set(decode_idset(ranks))
        self._inventory.power(nodes, on=on)

        def done(_: Message) -> None:
            if not on:
                for listener in list(self.router.on_power_off):
                    listener()
            self.release(request)
            request.respond()

        later = self.hold(request)
        self.router.rpc("job-exec.fake-power", {"ranks": ranks, "on": on}, done)
        return later

    def _online_changed(self) -> None:
        for request in self.held_for("resource.monitor-waitup"):
            if request.field("up", int) == len(self._inventory.online):
                self.release(request)
                request.respond()

    @method("topo-get", roles=ALL)
    def topo_get(self, request: Request) -> NoReturn:
        """Refused, because an embedded broker has no hwloc XML."""
        raise FluxError(errno.ENOSYS, "embedded brokers have no hwloc topology: install flux-core")

    @method("expiration-update")
    def expiration_update(self, request: Request) -> Answer:
        """``{expiration}`` → empty: change the end time of the instance's resources."""
        self._inventory.set_expiration(request.field("expiration", float))
        return None

    @method("journal", waits=True)
    def journal(self, request: Request) -> Later:
        """→ ``{events, R?}``: past events, an empty list, then each new event."""
        request.require_streaming("journal requires streaming RPC flag")
        self._inventory.journal.follow(request)
        return self.hold(request)

    @method("journal-cancel")
    def journal_cancel(self, request: Request) -> Later:
        """``{matchtag}``: end the journal request with that tag."""
        return self.cancel(request)

    def abandoned(self, request: Request) -> None:
        """See Service."""
        self._inventory.journal.forget(request)
        if self._acquisition is not None and self._acquisition.request is request:
            self._acquisition.end()
            self._acquisition = None

    def configure(self, config: dict[str, Any]) -> None:
        """See Service."""
        self._inventory.configure(config)


_RANK_0_ONLY: dict[str, tuple[int, str | None]] = {
    "get": (errno.ENOENT, None),
    "status": (errno.EPROTO, "this RPC only works on rank 0"),
    "sched-status": (errno.EPROTO, "this RPC only works on rank 0"),
    "monitor-waitup": (errno.EPROTO, "this RPC only works on rank 0"),
    "reload": (errno.ENOSYS, "resource.reload is only available on rank 0"),
    "expiration-update": (errno.ENOSYS, "resource.expiration-update is only available on rank 0"),
}


class RemoteResourceService(Service):
    """The service `resource` on all ranks except rank 0. It only has the methods that all services have.

    As in flux-core, clients must send all other requests to rank 0.
    """

    name = "resource"
    check_config = staticmethod(check_config)

    def _find(self, request: Request) -> tuple[Handler, int, bool]:
        name = request.topic.partition(".")[2]
        if name in _RANK_0_ONLY:
            raise FluxError(*_RANK_0_ONLY[name])
        return super()._find(request)


def _plain(resources: ResourceSet) -> dict[str, Any]:
    encoded = resources.encode()
    encoded.pop("scheduling", None)
    return encoded
