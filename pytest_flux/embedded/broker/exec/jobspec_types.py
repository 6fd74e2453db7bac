"""Find the system attributes whose JSON type passes flux-core's validator, but fails the job later.

The usual cause is an unset value that a tool has serialized as null. Such a jobspec is accepted, and the job fails at
the same stage as in flux-core. ``option_types.py`` checks the shell options.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pytest_flux.protocol.json_value import kind_of, value_at

_NAMES = {str: "a string", int: "an integer", dict: "an object"}
_FILE_TYPE = 0o170000
_FILE = {"mode": int, "size": int, "mtime": int, "ctime": int, "path": str, "encoding": str}


def mistakes_for_exec(system: Mapping[str, Any]) -> Iterator[str]:
    """Describe the values that keep job-exec from starting any shell."""
    yield from _mistakes("", system, {"exec": dict})
    yield from _mistakes("exec.", system.get("exec"), {"bulkexec": dict})


def mistakes_for_shell(system: Mapping[str, Any]) -> Iterator[str]:
    """Describe the values that keep the job shell from parsing the jobspec."""
    return _mistakes("", system, {"cwd": str, "environment": dict, "shell": dict})


def mistakes_for_plugins(system: Mapping[str, Any]) -> Iterator[str]:
    """Describe the values that keep a plugin of the job shell from starting."""
    if "batch" in system:
        yield "embedded brokers do not support attributes.system.batch; submit the script with `flux batch`"
    options = value_at(system, "shell", "options")
    # Any other value is reported as an ignored setting.
    if isinstance(options, dict) and not options.get("coprocess", True):
        yield "attributes.system.shell.options.coprocess names no process"
    files = system.get("files")
    if not isinstance(files, dict):
        return
    for name, file in files.items():
        if isinstance(file, dict) and type(mode := file.get("mode", 0)) is int and not mode & _FILE_TYPE:
            yield f"attributes.system.files.{name[:80]} needs a mode that includes the file type, such as 0o100644"
        # Without an encoding, the data may be any JSON (RFC 37).
        types = _FILE | {"data": str} if value_at(file, "encoding") == "utf-8" else _FILE
        yield from _mistakes(f"files.{name[:80]}.", file, types)


def _mistakes(prefix: str, table: object, types: Mapping[str, type]) -> Iterator[str]:
    if isinstance(table, dict):
        for key, expected in types.items():
            if key in table and type(table[key]) is not expected:
                yield f"attributes.system.{prefix}{key[:80]} must be {_NAMES[expected]}, not {kind_of(table[key])}"
