"""The configuration of prologs and epilogs (flux-config-job-manager(5)), as flux-core's perilog.so reads it."""

from __future__ import annotations

import math
import re
from typing import Any, NamedTuple

from pytest_flux.protocol.config_tables import unpack_table
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.posix_regex import compile_extended

_KINDS: dict[str, type] = {
    "command": object,
    "timeout": str,
    "kill-timeout": float,
    "per-rank": bool,
    "cancel-on-exception": bool,
    "exit-on-first-error": bool,
}
_DEFAULT_TIMEOUTS = {"prolog": "30m", "epilog": "0"}
_DEFAULT_KILL_TIMEOUT = 60.0


class Script(NamedTuple):
    """A prolog or an epilog. Without ``per_rank``, it runs once, on rank 0. A ``timeout`` of 0 means none."""

    name: str
    command: list[str]
    per_rank: bool
    cancel_on_exception: bool
    timeout: float
    kill_timeout: float


class PerilogConfig(NamedTuple):
    """The scripts that are configured, and the patterns for lines of their output that are not logged."""

    prolog: Script | None
    epilog: Script | None
    log_ignore: list[re.Pattern[str]]


def decode_perilog(config: dict[str, Any]) -> PerilogConfig:
    """Read the tables of the plugin. Raises ProtocolError with flux-core's message."""
    manager, imp = config.get("job-manager", {}), config.get("exec", {}).get("imp")
    prolog, epilog = (_script(name, manager[name], imp) if name in manager else None for name in _DEFAULT_TIMEOUTS)
    unpack_table("perilog: error unpacking config: ", manager.get("perilog"), {}, strict=False)
    return PerilogConfig(prolog, epilog, _patterns(manager.get("perilog", {}).get("log-ignore", [])))


def _script(name: str, table: Any, imp: str | None) -> Script:  # noqa: ANN401 - not checked yet
    prefix = f"[job-manager.{name}]: "
    unpack_table(prefix, table, _KINDS)
    command = table.get("command", None if imp is None else [imp, "run", name])
    if command is None:
        raise ProtocolError(f"{prefix}no command specified and exec.imp not defined")
    if not isinstance(command, list):
        raise ProtocolError(f"{prefix}command must be an array")
    if not all(isinstance(word, str) for word in command):
        raise ProtocolError(f"{prefix}malformed {name} command")
    try:
        timeout = parse_duration(table.get("timeout", _DEFAULT_TIMEOUTS[name]))
    except ProtocolError:
        raise ProtocolError(f"{prefix}invalid {name} timeout") from None
    kill_timeout = float(table.get("kill-timeout", 0))
    return Script(
        name,
        command,
        table.get("per-rank", False),
        table.get("cancel-on-exception", name == "prolog"),
        0.0 if math.isinf(timeout) else timeout,
        kill_timeout if kill_timeout > 0 else _DEFAULT_KILL_TIMEOUT,
    )


def _patterns(texts: object) -> list[re.Pattern[str]]:
    prefix = "[job-manager.perilog]: error parsing log-ignore: "
    if not isinstance(texts, list):
        raise ProtocolError(f"{prefix}not an array")
    patterns = [re.compile(r"^\s*$")]
    for text in texts:
        if not isinstance(text, str):
            raise ProtocolError(f"{prefix}all entries must be a string value")
        try:
            patterns.append(compile_extended(text))
        except ValueError:
            raise ProtocolError(f"{prefix}Failed to compile regex: {text}") from None
    return patterns
