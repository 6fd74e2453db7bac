"""The JSON types that flux-core's job shell demands of its options. Null is a value, and true is not an integer."""

from __future__ import annotations

from typing import Any

from pytest_flux.embedded.broker.exec.jobspec_types import mistakes_for_plugins, mistakes_for_shell
from pytest_flux.embedded.broker.exec.options import ERROR, ShellFailure, UnreadableJobspec
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import unpack

_STREAM = {"type": str, "path": str, "label": bool, "buffer": {"type": str}}
TYPES: dict[str, Any] = {
    "hwloc": {"xmlfile": int, "restrict": int},
    "input": {"batch-timeout": float, "limit": (int, str), "stdin": {"type": str, "path": str}},
    "mpi": str,
    "nosetpgrp": int,
    "output": {
        "batch-timeout": float,
        "client": {"lwm": int, "hwm": int},
        "limit": (int, str),
        "mode": str,
        "stderr": _STREAM,
        "stdout": _STREAM,
    },
    "per-resource": {"type": str, "count": int},
    "pmi-simple": dict,
    "rexec-shutdown-timeout": str,
    "signal": (int, dict),
    "taskmap": {"scheme": str, "value": str},
    "verbose": int,
}
"""For each option: its type, a pair of alternatives, or the types of its members."""


def check_attributes(system: dict[str, Any]) -> None:
    """Raise ShellFailure if a system attribute has a wrong type."""
    if mistake := next(mistakes_for_shell(system), ""):
        raise UnreadableJobspec(f"error parsing jobspec: {mistake}")
    if mistake := next(mistakes_for_plugins(system), ""):
        raise ShellFailure(f"shell_init: {mistake}")


def check_types(options: dict[str, Any]) -> None:
    """Raise ShellFailure if an option has the wrong type."""
    for name, value in options.items():
        # A Lua script reads `mpi`, and takes these two values for a missing option.
        if name in TYPES and not (name == "mpi" and (value is None or value is False)):
            _check(name, value, TYPES[name])


def _check(path: str, value: Any, expected: Any) -> None:  # noqa: ANN401 - JSON, and an entry of the table
    if isinstance(expected, tuple):
        expected = type(value) if type(value) in expected else expected[-1]
    members = expected if isinstance(expected, dict) else {}
    try:
        unpack({path: value}, {path: dict if members else expected})
    except ProtocolError as error:
        reason = (ERROR, f"shell_getopt: unpack error: {error}", "")
        raise ShellFailure(f"failed to parse attributes.system.shell.{path}", messages=[reason]) from None
    for name in members:
        if name in value:
            _check(f"{path}.{name}", value[name], members[name])
