"""Give Python code the host name of its fake node, and resolve the names of all fake nodes to loopback.

The replacements read the environment on each call, as the ``hostname`` command of fake nodes does, so the two always
agree, and a reference that outlives ``environ()`` is harmless. ``environment/site_environ.py`` sets the variables.

The start-up module loads this file by its path into any Python from 3.8 on, so it imports nothing of the package.
"""

# ruff: noqa: ANN401, TID251 - this module patches the real modules, and passes their arguments on

from __future__ import annotations

import os
import posix
import sys
from contextlib import ExitStack
from functools import lru_cache, wraps
from importlib.machinery import PathFinder

TYPE_CHECKING = False
if TYPE_CHECKING:
    import socket
    from collections.abc import Callable
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any

_HOST, _HOSTS_FILE = "PYTEST_FLUX_FAKE_HOST", "PYTEST_FLUX_HOSTS_FILE"
_LOOPBACK = "127.0.0.1"
_REAL = __import__("_socket")


def install() -> ExitStack:
    """Patch this process if its environment asks for that. Leaving the returned context removes the patches."""
    stack = ExitStack()
    if _HOSTS_FILE not in os.environ:
        return stack
    forget_names()
    stack.callback(forget_names)
    _replace_globals(stack, {posix.uname: uname})
    for name in _PATCHES.keys() & sys.modules.keys():
        _PATCHES[name](stack, sys.modules[name])
    finder = _PatchingFinder(stack)
    # pyfakefs removes its finder by position, so that one must stay first.
    sys.meta_path.insert(int(type(sys.meta_path[0]).__module__.startswith("pyfakefs.")), finder)
    stack.callback(sys.meta_path.remove, finder)
    return stack


def is_fake(host: object) -> bool:
    """Whether this is the name of a fake node of the instance that the process belongs to."""
    return isinstance(host, (str, bytes)) and os.fsdecode(host).lower() in _read_hosts(
        os.environ.get(_HOSTS_FILE, "")
    )


@lru_cache(maxsize=1)
def _read_hosts(path: str) -> set[str]:
    # A test may have patched the higher levels, as pyfakefs does.
    try:
        descriptor = posix.open(path, posix.O_RDONLY)
    except OSError:
        return set()
    try:
        names = posix.read(descriptor, posix.fstat(descriptor).st_size).decode().lower().split()
    finally:
        posix.close(descriptor)
    return {*names, *(name.partition(".")[0] for name in names)}


def gethostname() -> str:
    """Replaces ``socket.gethostname``."""
    return str((_HOSTS_FILE in os.environ and os.environ.get(_HOST)) or _REAL.gethostname())


def uname() -> os.uname_result:
    """Replaces ``os.uname``, which ``platform.node`` calls."""
    system, _, *rest = posix.uname()
    return os.uname_result((system, gethostname(), *rest))


def gethostbyname(host: str) -> Any:
    """Replaces ``socket.gethostbyname``."""
    return _LOOPBACK if is_fake(host) else _REAL.gethostbyname(host)


def gethostbyname_ex(host: str) -> Any:
    """Replaces ``socket.gethostbyname_ex``."""
    return (host, [], [_LOOPBACK]) if is_fake(host) else _REAL.gethostbyname_ex(host)


def gethostbyaddr(host: str) -> Any:
    """Replaces ``socket.gethostbyaddr``, which ``socket.getfqdn`` calls."""
    return (host, [], [_LOOPBACK]) if is_fake(host) else _REAL.gethostbyaddr(host)


def _loopback(family: int) -> str:
    return "::1" if family == _REAL.AF_INET6 else _LOOPBACK


def _wrap_getaddrinfo(original: Callable[..., Any]) -> Callable[..., Any]:
    def getaddrinfo(host: Any, port: Any, family: int = 0, *arguments: Any, **options: Any) -> Any:
        if not is_fake(host):
            return original(host, port, family, *arguments, **options)
        found = original(_loopback(family), port, family, *arguments, **options)
        return [(*kind, canonical and os.fsdecode(host), address) for *kind, canonical, address in found]

    return getaddrinfo


def _wrap_socket_method(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method whose last argument is an address, which it would resolve in C."""

    @wraps(original)
    def method(self: socket.socket, *arguments: Any) -> Any:
        address = arguments[-1] if arguments else None
        if isinstance(address, tuple) and address and is_fake(address[0]):
            arguments = (*arguments[:-1], (_loopback(self.family), *address[1:]))
        return original(self, *arguments)

    return method


def _patch_socket(stack: ExitStack, module: ModuleType) -> None:
    functions = (gethostname, gethostbyname, gethostbyname_ex, gethostbyaddr)
    _replace_globals(stack, {getattr(_REAL, each.__name__): each for each in functions})
    _replace(stack, _REAL, "getaddrinfo", _wrap_getaddrinfo(_REAL.getaddrinfo))
    # A test that blocks the network may have replaced the class by a function.
    for name in {"bind", "connect", "connect_ex", "sendto"}.intersection(dir(getattr(module, "socket", None))):
        _replace(stack, module.socket, name, _wrap_socket_method(getattr(module.socket, name)))


def _patch_zmq(stack: ExitStack, module: ModuleType) -> None:
    """Cover pyzmq, to which workflow tools pass their host name. It resolves names in C, and retries forever."""

    def wrap(original: Callable[..., Any]) -> Callable[..., Any]:
        def method(self: object, addr: Any) -> Any:
            host, _, port = str(addr).partition("tcp://")[2].rpartition(":")
            return original(self, f"tcp://{_LOOPBACK}:{port}" if is_fake(host) else addr)

        return method

    for name in ("connect", "disconnect"):
        _replace(stack, module.Socket, name, wrap(getattr(module.Socket, name)))


_PATCHES = {"socket": _patch_socket, "zmq.sugar.socket": _patch_zmq}


class _PatchingFinder:
    """Patches modules when the program imports them. Importing them earlier could hide the program's own."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack

    def find_spec(self, name: str, path: Any, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _PATCHES else None
        if spec is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def exec_module(module: ModuleType) -> None:
            execute(module)
            _PATCHES[name](self._stack, module)

        vars(spec.loader)["exec_module"] = exec_module
        return spec


def _replace_globals(stack: ExitStack, replacements: dict[object, object]) -> None:
    """Replace built-in functions in every module that has them, by any name. A test's own patch stays in place."""
    built_in = type(len)
    for name, module in list(sys.modules.items()):
        # Any access to a lazy module, which has another type, would load it.
        if name in ("_socket", "posix") or name.startswith("pytest_flux.") or type(module) is not type(sys):
            continue
        for key, value in list(vars(module).items()):
            if type(value) is built_in and value in replacements:
                _replace(stack, module, key, replacements[value])


def _replace(stack: ExitStack, owner: object, name: str, replacement: object) -> None:
    original = getattr(owner, name)

    def restore() -> None:
        # The test may have made or undone a patch of its own meanwhile.
        if getattr(owner, name, None) is replacement:
            setattr(owner, name, original)

    stack.callback(restore)
    setattr(owner, name, replacement)


def forget_names() -> None:
    """Read the names again, also for ``platform.node``. Instances in one run directory use the same file."""
    _read_hosts.cache_clear()
    if "platform" in sys.modules:
        vars(sys.modules["platform"])["_uname_cache"] = None
