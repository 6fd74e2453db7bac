"""The verdict of a command: its exit code, and the output of a successful one without ids and times."""

from __future__ import annotations

import json
import re
from typing import Any

from tests.parity.generated.harness import Result

ONLY_CODE = "  # only the exit code counts"
ANY_ORDER = "  # the order of lines varies"
VARIES = "~"
"""Follows a field in a format whose value varies. It only counts whether the field is empty."""

_MASKS = {
    # The letter that ends a color would join the following word.
    r"\x1b\[([\d;]*)m": r"<color \1>",
    r"\bseq=\d+": "SEQUENCE",
    r"ƒ\w+": "ID",
    r"\b(local|ssh)://[^\s\"]+": r"\1://PLACE",
    r"\b[A-Z][a-z]{2}\d\d \d\d:\d\d\b|\d{4}-\d\d-\d\dT[\d:.]+(Z|\+00:?00)?": "DATE",
    r"[+-]?\b\d+\.\d{3,}[smhd]?|\b\d{10,}\.\d+": "TIME",
    r"\b\d{9,}\b|(?<=job-)\d+": "NUMBER",
    r"\bsha1-\w+": "BLOB",
}
_DURATION = r"\b\d+(\.\d+)?[smhd]\b"
_SEVERAL_QUEUES = r"flux (queue|resource) list.*(-q|--queue)[ =]?\w+,"
"""flux-core keeps the queues of this option in a Python set, whose order varies."""
_VARYING_KEYS = re.compile(r"t_\w+|id|jobid|runtime|timestamp|expiration|starttime")


def verdict(steps: list[str], results: list[Result]) -> tuple[int, list[Any]]:
    (step,), (result,) = steps, results
    if result.code or step.endswith(ONLY_CODE) or re.search(r"[ =o]help\b", step):
        return result.code, []
    # The named formats of jobs show how long they have run.
    has_durations = bool(re.search(r"flux (jobs|pgrep)", step)) and "{" not in step
    lines = [_line(line, has_durations=has_durations) for line in result.stdout.splitlines()]
    if step.endswith(ANY_ORDER) or re.search(_SEVERAL_QUEUES, step):
        lines.sort(key=str)
    return 0, lines


def _line(line: str, *, has_durations: bool) -> Any:
    if line.startswith('{"'):
        try:
            return _json(json.loads(line))
        except ValueError:
            pass
    masked = _mask(re.sub(rf"[^|]*{VARIES}", _presence, line))
    if has_durations:
        masked = re.sub(_DURATION, "TIME", masked)
    # The width of a masked value moves the other columns.
    return line if masked == line else " ".join(masked.split())


def _presence(column: re.Match[str]) -> str:
    text = column[0].removesuffix(VARIES).strip()
    return text if text in ("", "-", "None") else "SET"


def _mask(text: str) -> str:
    for pattern, replacement in _MASKS.items():
        text = re.sub(pattern, replacement, text)
    return text


def _json(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: bool(item) if _VARYING_KEYS.fullmatch(key) else _json(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_json(item) for item in value]
    return _mask(value) if isinstance(value, str) else value
