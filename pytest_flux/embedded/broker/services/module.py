"""`module`: load, remove and list modules: built-in ones (modules/table.py), and others (modules/process.py)."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.modules.process import find_module
from pytest_flux.embedded.broker.modules.table import BUILTINS, FLUXION, JOB_MODULES
from pytest_flux.embedded.broker.services.connector import ConnectorService
from pytest_flux.embedded.broker.services.overlay import Tracer
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.ports import ModuleLoader
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.modules.process import ModuleProcesses
    from pytest_flux.embedded.broker.modules.table import Modules
    from pytest_flux.reactor.clock import Clock

_RUNNING = 1
_WAY_OUT = "this module is built into embedded brokers"


class ModuleService(Service):
    """Answers requests about modules.

    ``service_names`` returns the broker's own services; all others were registered by clients.
    """

    name = "module"
    is_module = False

    def __init__(
        self,
        router: Router,
        log: BrokerLog,
        modules: Modules,
        services: ModuleLoader,
        defer_scheduler: Callable[[bool], None],
        processes: ModuleProcesses,
        service_names: Callable[[], set[str]],
        clock: Clock,
    ) -> None:
        super().__init__(router, log)
        self._defer_scheduler = defer_scheduler
        self._services = services
        self._modules = modules
        self._processes = processes
        self._service_names = service_names
        self._clock = clock
        self._tracers: dict[Request, Tracer] = {}

    @method("list", roles=ALL)
    def list_modules(self, request: Request) -> Answer:
        """→ ``{mods: [{name, path, idle, status, services, sendqueue, recvqueue}]}``."""
        builtin = self._modules.builtin
        processes = {module.name: module for module in self._processes}
        others = processes.keys() | {service for module in processes.values() for service in module.services}
        # Services that clients have registered are listed for the module connector-local.
        clients = sorted(self.router.services.keys() - self._service_names() - others)
        extra = {ConnectorService.name: clients}
        modules = [
            # Give built-in modules the path "builtin", because flux-modprobe removes all modules with other paths.
            (name, "builtin" if name in BUILTINS else name, _RUNNING, extra.get(name, ()))
            for name in (*BUILTINS, *self._modules.names())
        ]
        modules += [(name, module.path, module.status, module.services) for name, module in processes.items()]
        return {
            "mods": [
                {
                    "name": name,
                    "path": path,
                    "idle": 0,
                    "status": status,
                    "services": [name, *(builtin[name].services if name in builtin else services)],
                    "sendqueue": 0,
                    "recvqueue": 0,
                }
                for name, path, status, services in modules
            ]
        }

    @method("load")
    def load(self, request: Request) -> Answer | Later:
        """``{path, args, name?, exec?, loader?}`` → empty. ``path`` is a file, or the name of a module."""
        path, arguments = request.field("path", str), request.field("args", list)
        name, loader = request.field("name", str, None), request.field("loader", str, None)
        if loader is not None and "/" not in path:
            raise FluxError(errno.EINVAL, "module loader may only be specified with module path")
        if path in BUILTINS:
            raise FluxError(errno.EEXIST)
        others = [other for other in JOB_MODULES if other != "sched-simple"]
        if path in JOB_MODULES and any(self._processes.find(other) is not None for other in others):
            # The job modules of flux-core do not work with the built-in ones. So if one job module was loaded from
            # flux-core, load the others from there, too. Only flux-core's scheduler works with both job managers.
            from pytest_flux.embedded.broker.modules.takeover import find_files

            path = find_files(os.environ).get(path, path)
        if path not in self._modules.builtin:
            file = path if "/" in path else find_module(path, os.environ)
            if file is None:
                hint = ": install Fluxion, or start with scheduler=fluxion" if path in FLUXION else ""
                raise FluxError(errno.ENOENT, f"module not found in search path{hint}")
            if os.path.basename(file).partition(".so")[0] in (*BUILTINS, *self._modules.names()):
                raise FluxError(errno.ENOTSUP, f"{os.path.basename(file)}: {_WAY_OUT}")
            self._processes.load(request, file, name, arguments, loader)
            return LATER
        if name not in (None, path):
            raise FluxError(errno.ENOTSUP, f"{path} cannot be loaded as {name}: {_WAY_OUT}")
        name = path
        try:
            self._services.load(name, arguments)
        except FluxError as error:
            if error.text and error.text != os.strerror(error.errnum):
                self._log.write(LOG_ERR, error.text, name)
            raise
        self._log.write(LOG_DEBUG, f"insmod {name}")
        return None

    @method("remove")
    def remove(self, request: Request) -> Answer | Later:
        """``{name, cancel?}`` → empty. ENOENT if the module is not loaded, EPERM if it cannot be removed."""
        name = request.field("name", str)
        if (process := self._processes.find(name)) is not None:
            self._processes.remove(request, process, cancel=request.field("cancel", bool, default=False))
            return LATER
        self._services.remove(name)
        self._log.write(LOG_DEBUG, f"rmmod {name}")
        self._log.write(LOG_DEBUG, f"module {name} exited")
        return None

    @method("debug")
    def debug_module(self, request: Request) -> Answer:
        """``{name, defer?}``: hold back the requests to a module, or forward them again.

        Of the built-in modules, only the scheduler can hold back requests. For the others, this does nothing.
        """
        name = request.field("name", str)
        deferred = request.field("defer", bool, None)
        if (process := self._processes.find(name)) is not None:
            if deferred is not None:
                process.defer(deferred=deferred)
        elif name == "sched-simple" and name in self._modules:
            if deferred is not None:
                self._defer_scheduler(deferred)
        elif name not in BUILTINS and name not in self._modules:
            raise FluxError(errno.ENOENT)
        return None

    @method("trace", waits=True)
    def trace(self, request: Request) -> Later:
        """``{names, typemask, topic_glob, full?}`` → each request to a module, and each response from it."""
        request.field("names", list)
        request.require_streaming()
        self._tracers[request] = Tracer(request, self._clock)
        self.router.tracers.append(self._tracers[request])
        return self.hold(request)

    def abandoned(self, request: Request) -> None:
        """End the trace of a client that has disconnected or cancelled its request."""
        tracer = self._tracers.pop(request, None)
        if tracer is not None:
            self.router.tracers.remove(tracer)

    @method("status")
    def status(self, request: Request) -> Answer:
        """``{status, errnum?}``: a module reports its own status."""
        try:
            status, errnum = request.field("status", int), request.field("errnum", int, default=0)
        except ProtocolError:
            raise FluxError(errno.EPROTO, "error decoding module.status request") from None
        self._processes.status_reported(request.sender, status, errnum)
        return None
