"""The object ``lib`` of a cffi module: C functions as attributes, with the reasons why some are missing."""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Callable
from typing import Any, TypeVar, cast

from pytest_flux.embedded.bindings.ffi import callbacks, converter, function_type
from pytest_flux.protocol.release import FOLLOWED, parse_release
from pytest_flux.system.unpatched import open, os

# Reasons why functions of flux-core's C API are missing.

_UNUSED = "no Python file of the wheel uses it"

_VARIADIC = "it takes a format and variable arguments; from Python, pass JSON"

_REASONS = {
    "flux_plugin_": "plugins of flux-core are shared objects",
    "flux_module_": "it is only for C modules",
    "flux_register_default_methods": "it is only for C modules",
    "flux_subprocess_": "it is for C programs; from Python, use flux.subprocess or the RPCs of RFC 42",
    "flux_cmd_": "it is for C programs; from Python, use flux.subprocess or the RPCs of RFC 42",
    "flux_rexec": "it is for C programs; from Python, use flux.subprocess or the RPCs of RFC 42",
    "flux_local_exec": "it is for C programs; from Python, use the subprocess module",
    "flux_jobspec1_": "it is for C programs; from Python, use flux.job.JobspecV1",
    "flux_conf_": "it reads TOML for C programs; from Python, use Flux.conf_get()",
    "flux_get_conf": "it reads TOML for C programs; from Python, use Flux.conf_get()",
    "flux_set_conf": "it reads TOML for C programs; from Python, use Flux.conf_get()",
    "flux_handle_create": "it creates handles from C connectors",
    "flux_handle_destroy": "it creates handles from C connectors",
    "flux_stats_": "it sends statistics to a statsd server from C programs",
    "flux_msglist_": "it is a list of messages for C programs; Python has lists",
    "flux_msg_handler_addvec": "it takes a table of C functions",
    "flux_msg_handler_delvec": "it takes a table of C functions",
    "flux_msg_fprint": "it prints to a C stream",
    "flux_msg_aux_": "use Python attributes instead",
    "flux_periodic_watcher_": "no Python file of the wheel uses it; a timer watcher repeats, too",
    "flux_future_and_then": "its callbacks are C functions; from Python, use FutureExt",
    "flux_future_or_then": "its callbacks are C functions; from Python, use FutureExt",
    "flux_future_continue": "its callbacks are C functions; from Python, use FutureExt",
    "flux_future_fulfill_next": "its callbacks are C functions; from Python, use FutureExt",
    "flux_opt_": "its options are for connectors that are written in C",
    "flux_comms_error_set": "its callback is a C function",
    "flux_log_set_redirect": "its callback is a C function",
    "flux_get_msgcounters": "messages are not counted",
    "flux_clr_msgcounters": "messages are not counted",
    "flux_match_": "it fills a struct that Python makes by ffi.new()",
    "flux_control_": "control messages pass between brokers only",
}


def reason(name: str) -> str:
    """Why a function is missing."""
    if name.endswith(("pack", "pack_ex", "log_verror", "vlog", "llog", "asprintf", "set_prefix")):
        return _VARIADIC
    for prefix, why in _REASONS.items():
        if name.startswith(prefix):
            return why
    return _UNUSED


def _why(name: str) -> str:
    """Why a function is missing, as text for an error message.

    This package has only the functions that one release of flux-python uses. If a newer release is installed, the
    text suggests an upgrade of pytest-flux.
    """
    why, version = reason(name), _version_of_wheel()
    if why == _UNUSED and parse_release(version) > parse_release(FOLLOWED):
        return f"which follow {FOLLOWED}; upgrade pytest-flux"
    return why


def _version_of_wheel() -> str:
    """The installed version of flux-python; if none is installed, the version that this package was written for."""
    from importlib import metadata

    try:
        return metadata.version("flux-python")
    except metadata.PackageNotFoundError:
        return FOLLOWED


F = TypeVar("F", bound=Callable[..., Any])

_DECLARATION = r"\b(?P<name>{name}) *\((?P<arguments>[^;{{}}]*?)\) *;"
_RESULT = re.compile(r"([A-Za-z_][\w ]*?[ *]+)$")


class Library:
    """``lib``: functions, constants and callbacks as attributes.

    If a function is missing here, but the C header in flux-python declares it, the attribute exists, and raises an
    error only when it is called. Any other missing name raises AttributeError. The wrappers in flux-python rely on
    that: they try ``rpc`` before ``flux_rpc``.
    """

    def __init__(self, header: str) -> None:
        self._header = header
        self._declarations: str | None = None

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("flux_", "hostlist_", "idset_", "resourcecount_")):
            signature = find_signature(self._read_header(), name)
            if signature is not None:
                function = _missing(name, signature)
                setattr(self, name, function)
                return function
        module = f"_flux.{self._header.removesuffix('_preproc.h')}"
        raise AttributeError(f"cffi library '{module}' has no function, constant or global variable named '{name}'")

    def _read_header(self) -> str:
        if self._declarations is None:
            self._declarations = read_header(self._header)
        return self._declarations


core = Library("_core_preproc.h")
hostlist = Library("_hostlist_preproc.h")
idset = Library("_idset_preproc.h")
resourcecount = Library("_resourcecount_preproc.h")
security = Library("_security_preproc.h")

for _name, _callback in callbacks.items():
    setattr(core, _name, _callback)


def function(signature: str, library: Library = core) -> Callable[[F], F]:
    """Add a Python function to a library, with the signature of the C function: ``flux_t *, int -> char *``.

    The function in the library checks the types of its arguments, as cffi does. Code of this package calls the
    original function, without these checks.
    """

    def decorate(target: F) -> F:
        target.signature = signature  # type: ignore[attr-defined]
        setattr(library, target.__name__, _checked(target, signature))
        return target

    return decorate


def _checked(target: F, signature: str) -> F:
    """Wrap a function, so that each call checks the types of the arguments against the signature."""
    kinds = function_type(signature).args
    converters = [converter(kind) for kind in kinds]
    checks = [(position, convert) for position, convert in enumerate(converters) if convert is not None]
    if not checks:
        return target
    kind, first = kinds[0], checks[0][1]

    def call_with_one(argument: Any, *others: Any) -> Any:
        if getattr(argument, "ctype", None) is not kind:
            argument = first(argument)
        return target(argument, *others)

    def call(*arguments: Any) -> Any:
        if len(arguments) < len(converters):
            return target(*arguments)
        values = list(arguments)
        for position, convert in checks:
            values[position] = convert(values[position])
        return target(*values)

    # Fast path: the functions that are called for each event of a job need a check of their first argument only.
    only_first = len(checks) == 1 and checks[0][0] == 0
    return cast("F", functools.wraps(target)(call_with_one if only_first else call))


def read_header(name: str) -> str:
    """The C declarations that flux-python was built from; empty if `flux` comes from elsewhere."""
    package = sys.modules.get("flux")
    for directory in getattr(package, "__path__", ()):
        # The second place is that of --install-bindings.
        for place in ("src", "_flux"):
            path = os.path.join(os.path.dirname(os.path.realpath(directory)), place, name)
            if os.path.isfile(path):
                with open(path, encoding="utf-8", errors="replace") as file:
                    return file.read()
    return ""


def find_signature(declarations: str, name: str) -> str | None:
    """Find a function in C declarations. Return its signature as :func:`function` expects it, or None."""
    if name not in declarations:
        # Return early: wrappers of flux-python also try names that do not exist, and the search below takes 10 ms.
        return None
    match = re.search(_DECLARATION.format(name=re.escape(name)), declarations)
    if match is None:
        return None
    # 80 characters are enough for any result type.
    result = _RESULT.search(declarations[max(match.start() - 80, 0) : match.start()])
    arguments = [_argument(word) for word in match["arguments"].split(",")]
    arguments = [argument for argument in arguments if argument not in ("", "void")]
    return f"{', '.join(arguments)} -> {' '.join(result[1].split()) if result else 'int'}"


def _argument(words: str) -> str:
    """The type of one parameter, without its name."""
    words = " ".join(words.replace("*", " * ").replace("[", " [").split())
    if words in ("", "...", "void"):
        return words
    parts = words.split(" ")
    pointers = parts.count("*") + sum(part.startswith("[") for part in parts)
    names = [part for part in parts if part not in ("*", "const") and not part.startswith("[")]
    if len(names) > 1 and not (len(names) == 2 and names[0] in ("struct", "enum", "unsigned")):
        names.pop()
    return " ".join(names) + (" " + "*" * pointers if pointers else "")


def _missing(name: str, signature: str) -> Callable[..., Any]:
    def function(*_: Any) -> Any:
        raise NotImplementedError(
            f"{name}() of flux-core {_version_of_wheel()} is not implemented by pytest-flux ({_why(name)}); "
            "to use the C bindings of an installed Flux, set PYTEST_FLUX_BINDINGS=installed"
        )

    function.__name__ = name
    function.signature = signature  # type: ignore[attr-defined]
    return function
