"""Modules that run in their own processes: those of sites and users, in Python or in C (RFC 5).

The modules that flux-core loads at its start are built into this broker (table.py). Any other module needs libflux
or Flux's Python bindings. flux-core can run such a module outside of the broker, in a process called the loader:
``flux module-exec PATH`` or ``flux module-python-exec PATH``. The loader is a client that connects to the broker
through a socket, so it also works with this broker. We use the loader of an installed flux-core. If there is none,
modules in Python get our own loader.

The protocol (flux-core, src/common/libflux/module.c): the loader finds its socket in FLUX_MODULE_URI, and gets a
request ``welcome`` with name, arguments, attributes and configuration. With ``module.status`` it reports that it is
running, that it is about to end (from then on it gets no requests), and that it has ended. The request
``NAME.shutdown`` tells it to end.

What must stay true: however the module ends, requests to load or remove it, and requests to the module itself, are
answered.
"""

from __future__ import annotations

import errno
import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.boot.recovery import is_recovery
from pytest_flux.embedded.broker.core.service import Request
from pytest_flux.embedded.broker.overlay.peers import Pending
from pytest_flux.environment.bindings_remedy import install_command
from pytest_flux.environment.python_path import NO_FLUX
from pytest_flux.protocol.changes import PYTHON_MODULES
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import REQUEST, ROLE_OWNER, Message, encode_json, random_uuid
from pytest_flux.protocol.release import parse_release
from pytest_flux.protocol.stdlog import LOG_CRIT, LOG_DEBUG, LOG_ERR
from pytest_flux.reactor.program import Program, find_program, spawn
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.sockets import MSG_DONTWAIT, MSG_PEEK, socket, socketpair

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.local import Client
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

INIT, RUNNING, FINALIZING, EXITED = range(4)
"""States that a module reports (flux-core, src/common/libflux/module.h)."""

_LOADERS = {".so": "module-exec", ".py": "module-python-exec"}
_IMMUTABLE = 1
_TIMEOUT = 5.0
"""Seconds that modules get to exit when the broker shuts down, and that `flux` gets to answer."""


def _split(path: str) -> tuple[str, str]:
    """The name of a module, and the ending that determines its loader. FluxError EINVAL for other endings.

    The ending of a library may include a version.
    """
    stem, dot, _ = os.path.basename(path).partition(".so")
    if dot:
        return stem, ".so"
    stem, ending = os.path.splitext(os.path.basename(path))
    if ending not in _LOADERS:
        raise FluxError(errno.EINVAL, "could not determine loader from path suffix")
    return stem, ending


def find_module(name: str, environ: Mapping[str, str]) -> str | None:
    """Return the path of a module in FLUX_MODULE_PATH_PREPEND, FLUX_MODULE_PATH, or the flux-core on PATH."""
    path = environ.get("FLUX_MODULE_PATH", "")
    if prepended := environ.get("FLUX_MODULE_PATH_PREPEND"):
        path = f"{prepended}:{path}"
    found = _search(name, path)
    if found is None and (flux := find_flux(environ)) is not None:
        found = _search(name, _module_path_of(flux))
    return found


def _module_path_of(flux: str) -> str:
    """Ask flux-core's `flux` where its modules are. Only programs that it starts get FLUX_MODULE_PATH."""
    return _output_of(flux, "config", "builtin", "module_path")


def _loads_python(flux: str) -> bool:
    """Whether flux-core's `flux` is new enough to have a loader for modules in Python."""
    words = _output_of(flux, "version").split()
    return len(words) < 2 or PYTHON_MODULES.is_in(parse_release(words[1]))


@cache
def _output_of(*command: str) -> str:
    import subprocess

    # `flux version` would also ask the broker at FLUX_URI.
    environ = {name: value for name, value in os.environ.items() if name != "FLUX_URI"}
    try:
        return subprocess.check_output(
            command, env=environ, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, text=True, timeout=_TIMEOUT
        ).strip()
    except OSError, ValueError, subprocess.SubprocessError:
        return ""


def _search(name: str, path: str) -> str | None:
    for directory in path.split(":"):
        try:
            files = sorted(os.listdir(directory or "."))
        except OSError:
            continue
        for file in files:
            if file == f"{name}.py" or file.startswith(f"{name}.so"):
                return os.path.realpath(os.path.join(directory, file))
    return None


class ModuleProcess:
    """One module in its own process.

    ``load`` is the request that waits until the module runs; ``removals`` are requests that wait until it has ended.
    Requests to the module, and their answers, pass through this object. If the module ends, unanswered requests get
    EHOSTUNREACH.
    """

    def __init__(self, name: str, path: str, router: Router, load: Request) -> None:
        self.name = name
        self.path = path
        self.status = INIT
        self.load: Request | None = load
        self.load_payload = load.json()
        self.removals: list[Request] = []
        self.is_unwanted = False
        self.errnum = 0
        self.reason = ""
        self.pid = 0
        self.client: Client | None = None
        self.deferred: list[Message] | None = None
        self._router = router
        self._uuid = random_uuid()
        self._pending = Pending()
        router.routes[self._uuid] = self._answer

    @property
    def services(self) -> list[str]:
        """The services of the module, in addition to the one with its name."""
        return [] if self.client is None else sorted(self.client.services - {self.name})

    def receive(self, message: Message) -> None:
        """Pass a request on to the module."""
        if self.deferred is not None:
            self.deferred.append(message)
            return
        if self.client is None or self.status >= FINALIZING:
            self._router.refuse(message, errno.ENOSYS)
            return
        # Remember the request, so that it is answered if the module ends. Requests of the job manager to a scheduler
        # have no matchtag, and need no answer.
        self._pending.remember(message)
        message.routes = [*(message.routes or ()), self._uuid]
        self.client.connection.send(message)

    def _answer(self, message: Message) -> None:
        self._pending.settle(message)
        self._router.respond(message)

    def defer(self, *, deferred: bool) -> None:
        """Hold requests back if ``deferred`` is set. Otherwise forward those that were held back."""
        kept = self.deferred or []
        self.deferred = [] if deferred else None
        for message in kept:
            self.receive(message)

    def end(self) -> None:
        """Answer all open requests with an error."""
        del self._router.routes[self._uuid]
        for request in (*self._pending.abandon(), *(self.deferred or ())):
            self._router.refuse(request, errno.EHOSTUNREACH, "module disconnect")


class ModuleProcesses:
    """The modules of one broker that run in their own processes.

    ``connect`` makes a child process a client, given its socket and process id. ``panic`` is called if a module
    fails, because the instance may depend on it.
    """

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        log: BrokerLog,
        attributes: Attributes,
        config: dict[str, Any],
        environ: Callable[[], dict[str, str]],
        connect: Callable[[socket, int], Client],
        panic: Callable[[], None],
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._log = log
        self._attributes = attributes
        self._config = config
        self._environ = environ
        self._connect = connect
        self._panic = panic
        self._modules: dict[str, ModuleProcess] = {}
        self._ended: Callable[[], None] = lambda: None
        self._timer: Timer | None = None

    def __iter__(self) -> Iterator[ModuleProcess]:
        return iter(self._modules.values())

    def find(self, name: str) -> ModuleProcess | None:
        """The module that has this name, or was loaded from this path."""
        return next((module for module in self if name in (module.name, module.path)), None)

    def load(
        self, request: Request, path: str, name: str | None, arguments: Sequence[object], loader: str | None
    ) -> None:
        """Start a module. ``request`` is answered when the module runs, or has failed. Raises FluxError, OSError.

        ``loader`` is the subcommand of `flux` that loads it; the default depends on the ending of ``path``.
        """
        stem, ending = _split(path)
        if stem in ("job-exec", "job-manager") and is_recovery(self._attributes):
            raise FluxError(errno.EPERM, f"{path} cannot be loaded in recovery mode, because it would run jobs")
        environ = self._environ()
        argv = [*_loader(ending, environ, loader), path]
        module = ModuleProcess(name or stem, path, self._router, request)
        self._router.add_service(module.name, module.receive)
        ours, theirs = socketpair()
        environ["FLUX_MODULE_URI"] = f"fd://{theirs.fileno()}"
        try:
            module.pid = spawn(Program(argv, environ, group=0), {theirs.fileno(): theirs.fileno()})
        except OSError:
            ours.close()
            del self._router.services[module.name]
            raise
        finally:
            theirs.close()
        self._modules[module.name] = module
        module.client = self._connect(ours, module.pid)
        module.client.receive = module.receive
        module.client.services.add(module.name)
        module.client.connection.send(self._welcome(module.name, module.client.connection.uuid, arguments))
        self._reactor.on_child(
            module.pid, lambda status: self._exited(module, ours, loader or _LOADERS[ending], status)
        )
        self._log.write(LOG_DEBUG, f"insmod {module.name}")

    def _welcome(self, name: str, uuid: str, arguments: Sequence[object]) -> Message:
        attributes = self._attributes
        fixed = {known: attributes.get(known) for known in attributes.names() if attributes.flags(known) & _IMMUTABLE}
        payload = {"args": arguments, "attrs": fixed, "conf": self._config, "name": name, "uuid": uuid}
        return Message(REQUEST, "welcome", encode_json(payload), userid=os.getuid(), rolemask=ROLE_OWNER, routes=[])

    def configure(self, config: dict[str, Any], done: Callable[[FluxError | None], None]) -> None:
        """Send a new configuration to the modules. ``done`` gets the first error of a module that refuses it."""
        names = [module.name for module in self if module.status < FINALIZING]
        refusals: list[FluxError] = []

        def answered(name: str, answer: Message) -> None:
            names.remove(name)
            # Modules may ignore the configuration, or end before they answer.
            if answer.errnum not in (0, errno.ENOSYS, errno.EHOSTUNREACH):
                text = answer.text() or os.strerror(answer.errnum)
                refusals.append(FluxError(answer.errnum, f"error updating {name}: {text}"))
            if not names:
                done(refusals[0] if refusals else None)

        if not names:
            done(None)
        for name in list(names):
            self._router.rpc(f"{name}.config-reload", config, partial(answered, name))

    def remove(self, request: Request, module: ModuleProcess, *, cancel: bool) -> None:
        """Tell a module to end, or kill it if ``cancel``. ``request`` is answered when the module has ended."""
        module.removals.append(request)
        self._stop(module, cancel=cancel)
        self._log.write(LOG_DEBUG, f"rmmod {module.name}")

    def _stop(self, module: ModuleProcess, *, cancel: bool) -> None:
        module.is_unwanted = True
        if not cancel:
            self._router.rpc(f"{module.name}.shutdown")
            return
        # If the process has ended, its exit will be handled soon.
        with suppress(ProcessLookupError):
            os.killpg(module.pid, signal.SIGKILL)

    def status_reported(self, sender: str, status: int, errnum: int) -> None:
        """Process a status report of a module. Ignore reports from unknown senders, such as modules under test."""
        module = next((one for one in self if one.client and one.client.connection.uuid == sender), None)
        if module is None:
            return
        module.status = max(status, module.status)
        if status == EXITED:
            module.errnum = errnum
            # Wait for the next round of the reactor: ending the module closes the connection whose callback is
            # running now.
            self._reactor.call_soon(lambda: self._end(module))
        elif status == RUNNING and module.load is not None:
            module.load.respond()
            module.load = None

    def _exited(self, module: ModuleProcess, ours: socket, loader: str, status: int) -> None:
        if module.status == EXITED:
            return
        try:
            if ours.recv(1, MSG_PEEK | MSG_DONTWAIT):
                # The module may have sent messages before it ended. Read them first.
                self._reactor.call_soon(lambda: self._exited(module, ours, loader, status))
                return
        except OSError:
            pass
        if not module.errnum:
            code = os.waitstatus_to_exitcode(status)
            how = f"killed by {signal.strsignal(-code)}" if code < 0 else f"exited with exit code {code}"
            module.errnum = errno.EINVAL
            module.reason = f"loader ({loader}) {how}"
            if code == 0:
                module.reason += " but did not report module status"
            if code == NO_FLUX:
                module.reason = f"`import flux` fails: {install_command()}"
        self._end(module)

    def _end(self, module: ModuleProcess) -> None:
        del self._modules[module.name]
        module.end()
        if module.client is not None:
            module.client.connection.close()
        self._log.write(LOG_DEBUG, f"module {module.name} exited")
        reason = module.reason or os.strerror(module.errnum)
        if module.errnum:
            self._log.write(LOG_ERR, f"{module.name}: {reason}")
        if module.errnum and not module.is_unwanted and module.load is None:
            self._log.write(LOG_CRIT, f"{module.name} module runtime failure")
            if self._attributes.get("broker.module-nopanic", "0") == "0":
                self._panic()
        if module.load is not None:
            if module.errnum:
                module.load.error(module.errnum, reason)
            else:
                module.load.respond()
        for request in module.removals:
            request.respond()
        if not self._modules:
            self._ended()

    def _list_custom(self) -> list[str]:
        """The running modules that would outlive flux-core's rc3.

        It probably removes those of an installed Flux, and a scheduler exits when the resource module is removed.
        """
        flux = find_flux(self._environ())
        installed = "" if flux is None else _module_path_of(flux)
        running = [module for module in self if module.status == RUNNING and not module.is_unwanted]
        names = [module.name for module in running if "sched" not in module.services]
        return [name for name in names if not (installed and _search(name, installed))]

    def shut_down(self, done: Callable[[], None]) -> None:
        """End all modules, kill those that take too long, and then call ``done``."""
        if not self._modules:
            done()
            return
        from pytest_flux.embedded.broker.modules import left_loaded

        for name in left_loaded.unknown_to_rc3(self._list_custom()):
            self._log.write(
                LOG_ERR, f"broker module '{name}' was not properly shut down; run `flux module remove {name}` first"
            )
            self._panic()
        self._ended = done
        self._timer = self._reactor.call_later(_TIMEOUT, self.destroy)
        for module in self:
            self._stop(module, cancel=module.status != RUNNING)

    def destroy(self) -> None:
        """Kill all remaining modules."""
        if self._timer is not None:
            self._timer.cancel()
        for module in self:
            self._stop(module, cancel=True)


def _loader(ending: str, environ: Mapping[str, str], chosen: str | None) -> list[str]:
    """The command that loads a module: flux-core's or, for Python, our own. Raises FluxError ENOTSUP."""
    flux = find_flux(environ)
    if flux is not None and (chosen or ending != ".py" or _loads_python(flux)):
        return [flux, chosen or _LOADERS[ending]]
    if chosen is not None:
        raise FluxError(errno.ENOTSUP, "a custom module loader needs an installed flux-core")
    if ending != ".py":
        raise FluxError(errno.ENOTSUP, "C modules need an installed flux-core, whose `flux` must be on PATH")
    return [sys.executable, f"{LIBEXEC}/module-python-exec"]


def find_flux(environ: Mapping[str, str]) -> str | None:
    """The first `flux` on PATH that belongs to flux-core, not to this package."""
    for directory in environ.get("PATH", os.defpath).split(":"):
        try:
            path = find_program("flux", {"PATH": directory})
            with open(path, "rb") as file:
                if b"pytest_flux" not in file.read(4096):
                    return path
        except OSError:
            continue
    return None
