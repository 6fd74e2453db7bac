"""What a stand-in program does when it is launched: the keywords of ``FluxInstance.program``."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias, TypedDict, TypeVar

from pytest_flux.client.hints import nearest
from pytest_flux.simtime.clock import seconds_of
from pytest_flux.system.unpatched import os, signal

if TYPE_CHECKING:
    from pytest_flux.instance.programs.program import Call

_T = TypeVar("_T")
Varying: TypeAlias = "_T | Sequence[_T] | Callable[[Call], _T]"


class ProgramKeywords(TypedDict, total=False):
    """The keywords of :meth:`FluxInstance.program`, for type checkers."""

    takes: Varying[float | str | timedelta]
    status: Varying[int]
    stdout: Varying[str | bytes]
    stderr: Varying[str | bytes]
    writes: Varying[Mapping[Any, str | bytes]]


class Outcome(NamedTuple):
    """The behaviour of one launch. ``takes`` is in seconds."""

    takes: float = 0.0
    status: int = 0
    stdout: bytes = b""
    stderr: bytes = b""
    writes: Mapping[str, bytes] = {}


class Behaviour:
    """Decides the outcome of each launch of the program ``name``. Raises TypeError and ValueError."""

    def __init__(self, name: str, function: Callable[[Call], object] | None, keywords: Mapping[str, Any]) -> None:
        self._prefix = f"program({name!r})"
        if function is not None and not callable(function):
            raise TypeError(f"{self._prefix}: expected a function as the second argument, got {function!r}")
        self._function = function
        self._check_names(keywords)
        self._values = {key: self._series(key, value) for key, value in keywords.items()}

    def _check_names(self, keywords: Mapping[str, Any]) -> None:
        for key in keywords:
            if key not in Outcome._fields:
                hint = nearest(str(key), Outcome._fields, _OTHER_NAMES)
                raise TypeError(f"{self._prefix}: unknown keyword {key!r}: {hint}")

    def _series(self, key: str, value: Any) -> list[Any]:  # noqa: ANN401
        values = list(value) if isinstance(value, (list, tuple)) else [value]
        if not values:
            raise ValueError(f"{self._prefix}: {key}={value!r}: expected at least one value")
        return [each if callable(each) else self._checked(key, each) for each in values]

    def _checked(self, key: str, value: object) -> Any:  # noqa: ANN401
        try:
            return _CONVERTERS[key](value)
        except (TypeError, ValueError) as error:
            reason = str(error).removeprefix(f"{value!r}: ")
            raise type(error)(f"{self._prefix}: {key}={value!r}: {reason}") from None

    def decide(self, call: Call, number: int) -> Outcome:
        """Return the outcome of a launch. ``number`` counts launches from 0; the last value of a list repeats."""
        values = {key: series[min(number, len(series) - 1)] for key, series in self._values.items()}
        values = {key: self._checked(key, each(call)) if callable(each) else each for key, each in values.items()}
        returned = None if self._function is None else self._function(call)
        if isinstance(returned, Mapping):
            self._check_names(returned)
            values.update({key: self._checked(key, value) for key, value in returned.items()})
        elif isinstance(returned, int):
            values["status"] = self._checked("status", returned)
        elif returned is not None:
            expected = "None, an exit code, or a dict such as {'stdout': 'text'}"
            raise TypeError(f"{self._prefix}: the function returned {returned!r}; expected {expected}")
        return Outcome(**values)


_OTHER_NAMES = {
    "'takes'": "duration runtime wait sleep time",
    "'status'": "returncode exit_code exit_status",
    "'writes'": "files creates outputs",
    "a function as the second argument": "callback side_effect function",
}

# Signals that stop a process, or that it ignores, cannot be the reason why it exited.
_HARMLESS = ("SIGCHLD", "SIGCONT", "SIGSTOP", "SIGTSTP", "SIGTTIN", "SIGTTOU", "SIGURG", "SIGWINCH", "SIGXFSZ")


def _status(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError("expected an integer")
    deadly = {each.value for each in signal.Signals if each.name not in _HARMLESS}
    if not 0 <= value <= 255 and -value not in deadly:
        raise ValueError("expected an exit code from 0 to 255, or the negated number of a deadly signal")
    return int(value)


def _data(value: object) -> bytes:
    if not isinstance(value, (str, bytes)):
        raise TypeError(f"expected str or bytes, got {type(value).__name__}")
    return value.encode(errors="surrogateescape") if isinstance(value, str) else bytes(value)


def _files(value: object) -> dict[str, bytes]:
    if not isinstance(value, Mapping) or not all(isinstance(path, (str, os.PathLike)) and path for path in value):
        raise TypeError("expected a mapping from paths to contents, such as {'energy.txt': '-3.5'}")
    return {str(os.fspath(path)): _data(data) for path, data in value.items()}


_CONVERTERS: dict[str, Callable[[Any], object]] = {
    "takes": seconds_of,
    "status": _status,
    "stdout": _data,
    "stderr": _data,
    "writes": _files,
}
