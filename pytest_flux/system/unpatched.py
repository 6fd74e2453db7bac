"""The standard library as it was before any test patched it.

Our code runs in the process of the tests it serves, and tests patch clocks, files and processes all the time. Code
that can run inside pytest therefore imports these modules from here, and uses them as usual::

    from pytest_flux.system.unpatched import open, os, time

pytest protects its own timing with ``from time import time``. That is not enough here, for two reasons. freezegun,
pyfakefs and pytest-subprocess search ``sys.modules`` for references to the originals, and replace those too. And
functions written in Python, such as ``shutil.rmtree``, look up ``os`` each time they run. So when the plugin is
loaded, ``_safeguards.py`` saves the contents of each module, and on first use we build copies from them. The copies
are not in ``sys.modules``, and their functions refer only to other copies. Constants, exceptions and ``os.environ``
are shared with the originals.

Do not keep a function of a copy in a global variable (``sleep = time.sleep``): those libraries would find it there.
Sockets come from ``sockets.py``. Our own tests inject failures by patching the copies.

Outside pytest, in brokers and commands, these names are the real modules and cost nothing.
"""

from __future__ import annotations

import builtins
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    import _thread
    import fcntl
    import os
    import select
    import shutil
    import signal
    import subprocess
    import tempfile
    import time
    from builtins import open  # noqa: UP029 - exported
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

    from pytest_flux._safeguards import Snapshot

__all__ = ["_thread", "fcntl", "open", "os", "select", "shutil", "signal", "subprocess", "tempfile", "time"]

_CLOCKS = ["time", "time_ns", "monotonic", "monotonic_ns"]
_built: list[dict[str, ModuleType]] = []


def _copies(snapshot: Snapshot) -> dict[str, ModuleType]:
    """The copy of each module, by name. If two threads build them at the same time, both get the first result."""
    if not _built:
        _built.append(_copy_modules(snapshot))
    return _built[0]


def _copy_modules(snapshot: Snapshot) -> dict[str, ModuleType]:
    """Build a copy of each module. Tests may have patched the originals by now."""
    from types import FunctionType, ModuleType

    originals = snapshot.originals
    copies = {name: ModuleType(f"{__name__}.{name}") for name in originals}
    namespaces = {id(vars(original)): vars(copies[name]) for name, original in originals.items()}

    def import_copy(name: str, *arguments: Any) -> ModuleType:  # noqa: ANN401
        return copies.get(name) or __import__(name, *arguments)

    def rebind(value: Any) -> Any:  # noqa: ANN401
        if isinstance(value, ModuleType):
            return copies.get(value.__name__, value)
        if isinstance(value, FunctionType) and id(value.__globals__) in namespaces:
            namespace = namespaces[id(value.__globals__)]
            function = FunctionType(value.__code__, namespace, None, value.__defaults__, value.__closure__)
            function.__kwdefaults__ = value.__kwdefaults__
            vars(function).update(vars(value))
            return function
        return value

    # A function reads __builtins__ when it is created, so all namespaces need it first.
    for copy in copies.values():
        vars(copy)["__builtins__"] = vars(copies["builtins"])
    for name, contents in snapshot.contents.items():
        for key, value in contents.items():
            if key not in ("__name__", "__builtins__"):
                vars(copies[name])[key] = rebind(value)
    vars(copies["builtins"])["__import__"] = import_copy

    popen = copies["subprocess"].Popen
    methods = {key: rebind(value) for key, value in snapshot.popen.items() if isinstance(value, FunctionType)}
    vars(copies["subprocess"])["Popen"] = type("Popen", (popen,), methods)
    _follow_environ(originals["os"], copies["os"])
    _follow_tempdir(originals["tempfile"], copies["tempfile"], copies["posixpath"].isdir)
    _close_gaps(copies)
    return copies


def _close_gaps(copies: dict[str, ModuleType]) -> None:
    """Replace the few functions for which a copy is not enough."""
    for name in _CLOCKS:
        vars(copies["time"])[name] = _escape_time_machine(name, getattr(copies["time"], name))
    vars(copies["subprocess"])["_time"] = copies["time"].monotonic
    # Tests patch sys.platform, and shutil.which() would then look for the file extensions of Windows.
    system = vars(copies["shutil"])["sys"] = type(sys)("sys")
    vars(system).update(platform=copies["os"].uname().sysname.lower(), __getattr__=lambda name: getattr(sys, name))
    # tempfile's own source of names is an object that calls the real os.getpid().
    vars(copies["tempfile"])["_get_candidate_names"] = lambda: iter(lambda: copies["os"].urandom(4).hex(), None)
    vars(copies["select"])["poll"] = _yield_to_greenlets(copies["select"].poll)


def _escape_time_machine(name: str, read: Callable[[], float]) -> Callable[[], float]:
    """Wrap a clock. time-machine changes the C code behind a function, so it reaches every reference to it."""

    def read_real_clock() -> float:
        hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
        if hatch is not None and hatch.is_travelling():
            return getattr(hatch.time, name, read)()
        return read()

    return read_real_clock


def _yield_to_greenlets(new_poll: Callable[[], object]) -> Callable[[], object]:
    """Wrap ``select.poll``. If gevent has turned threads into greenlets, a real wait in one would stop them all."""

    def poll() -> object:
        monkey = sys.modules.get("gevent.monkey")
        if monkey is not None and monkey.is_module_patched("threading"):
            return __import__("gevent.select").select.poll()
        return new_poll()

    return poll


def _follow_environ(original: ModuleType, copy: ModuleType) -> None:
    """Let the copy use a dictionary that a test has put in place of ``os.environ``, as the tested code does."""
    real = copy.environ
    environ = property(lambda _: original.environ if isinstance(original.environ, dict) else real)
    module_type = type(copy)

    # Without this method, Python's optimizer reads a module's dictionary directly, and so bypasses the property.
    def get_attribute(module: ModuleType, name: str) -> object:
        return module_type.__getattribute__(module, name)

    copy.__class__ = type("module", (module_type,), {"environ": environ, "__getattribute__": get_attribute})


def _follow_tempdir(original: ModuleType, copy: ModuleType, is_directory: Callable[[str], bool]) -> None:
    """Let the copy honour ``tempfile.tempdir``, which is a documented setting, unless it names a fake directory."""
    default = copy.gettempdir
    vars(copy)["gettempdir"] = lambda: (
        original.tempdir if isinstance(original.tempdir, str) and is_directory(original.tempdir) else default()
    )


if not TYPE_CHECKING:
    if "pytest" in sys.modules:
        from pytest_flux._safeguards import SNAPSHOT

        def _get_module(name: str) -> ModuleType:
            return globals().setdefault(name, _copies(SNAPSHOT)[name])

        def open(*arguments: object, **options: object) -> object:
            """Call the built-in function. pyfakefs would replace a direct reference to it."""
            return _copies(SNAPSHOT)["builtins"].open(*arguments, **options)

    else:
        open = builtins.open

        def _get_module(name: str) -> ModuleType:
            return __import__(name)

    def __getattr__(name: str) -> ModuleType:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return _get_module(name)
