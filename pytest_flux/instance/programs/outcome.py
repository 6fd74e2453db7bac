"""What a stand-in program does when it is launched: the keywords of ``FluxInstance.program``."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any, TypeAlias, TypedDict, TypeVar

from pytest_flux.client.hints import nearest
from pytest_flux.instance.programs.call import Call
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.simtime.clock import seconds_of
from pytest_flux.system.unpatched import os, signal

_T = TypeVar("_T")
Varying: TypeAlias = "_T | Sequence[_T] | Callable[[Call], _T]"


class RankKeywords(TypedDict, total=False):
    """The keywords that can differ from rank to rank, for type checkers."""

    takes: Varying[float | str | timedelta]
    status: Varying[int]
    stdout: Varying[str | bytes]
    stderr: Varying[str | bytes]
    writes: Varying[Mapping[Any, str | bytes]]


class ProgramKeywords(RankKeywords, total=False):
    """The keywords of :meth:`FluxInstance.program`, for type checkers."""

    ranks: Mapping[int, RankKeywords]
    reads_stdin: bool


class Outcome(NamedTuple):
    """The behaviour of one process. ``takes`` is in seconds."""

    takes: float = 0.0
    status: int = 0
    stdout: bytes = b""
    stderr: bytes = b""
    writes: Mapping[str, bytes] = {}


class Plan(NamedTuple):
    """The behaviour of one launch: ``common`` to all tasks, except for the fields in ``by_rank``."""

    common: Outcome
    by_rank: Mapping[int, Mapping[str, Any]]

    def of(self, rank: int, *, is_leader: bool) -> Outcome:
        """Return the outcome of a task.

        The common output and files are the result of the whole launch. Only the leader produces them, and only if no
        task fails with a status of its own: a parallel application does not survive that.
        """
        has_failure = any(own.get("status", 0) not in (0, self.common.status) for own in self.by_rank.values())
        outcome = self.common if is_leader and not has_failure else Outcome(self.common.takes, self.common.status)
        return outcome._replace(**self.by_rank.get(rank, {}))

    def takes_common_time(self, rank: int) -> bool:
        """Whether a task finishes together with the ordinary ones."""
        return bool(self.by_rank.get(rank, {}).get("takes", self.common.takes) == self.common.takes)


class Behaviour:
    """Decides the outcome of each launch of the program ``name``. Raises TypeError and ValueError."""

    def __init__(self, name: str, function: Callable[[Call], object] | None, keywords: Mapping[str, Any]) -> None:
        self._prefix = prefix = f"program({name!r})"
        if function is not None and not callable(function):
            raise TypeError(f"{prefix}: expected a function as the second argument, got {function!r}")
        self._function = function
        common = dict(keywords)
        self.reads_stdin, ranks = common.pop("reads_stdin", False), common.pop("ranks", {})
        if not isinstance(self.reads_stdin, bool):
            raise TypeError(f"{prefix}: reads_stdin={self.reads_stdin!r}: expected True or False")
        if not isinstance(ranks, Mapping) or not all(map(_is_rank_with_keywords, ranks.items())):
            expected = "a mapping from task ranks to keywords, such as {3: {'status': 1}}"
            raise TypeError(f"{prefix}: ranks={ranks!r}: expected {expected}")
        self._common = _Keywords(prefix, common, known=ProgramKeywords.__annotations__)
        self._by_rank = {rank: _Keywords(f"{prefix}, rank {rank}", each) for rank, each in ranks.items()}
        self.special_ranks = frozenset(ranks)

    def decide(self, call: Call, number: int, size: int) -> Plan:
        """Return the plan of a launch in a job of ``size`` tasks. ``number`` counts launches from 0."""
        by_rank = {rank: keywords.pick(call, number) for rank, keywords in self._by_rank.items() if rank < size}
        return Plan(Outcome(**{**self._common.pick(call, number), **self._call_function(call)}), by_rank)

    def _call_function(self, call: Call) -> dict[str, Any]:
        try:
            returned = None if self._function is None else self._function(call)
        except SystemExit as stop:
            returned = _keywords_of_exit(stop.code)
        if returned is None:
            return {}
        if not isinstance(returned, (int, Mapping)):
            expected = "None, an exit code, or a dict such as {'stdout': 'text'}"
            raise TypeError(f"{self._prefix}: the function returned {returned!r}; expected {expected}")
        keywords = {"status": returned} if isinstance(returned, int) else returned
        _check_names(self._prefix, keywords, Outcome._fields)
        return {key: _convert_value(self._prefix, key, value) for key, value in keywords.items()}


class _Keywords:
    """Keywords whose values may vary from launch to launch. ``known`` has the names to suggest for a wrong one."""

    def __init__(self, prefix: str, keywords: Mapping[str, Any], known: Collection[str] = Outcome._fields) -> None:
        self._prefix = prefix
        _check_names(prefix, keywords, known)
        self._series: dict[str, list[Any]] = {}
        for key, value in keywords.items():
            values = list(value) if isinstance(value, (list, tuple)) else [value]
            if not values:
                raise ValueError(f"{prefix}: {key}={value!r}: expected at least one value")
            self._series[key] = [each if callable(each) else _convert_value(prefix, key, each) for each in values]

    def pick(self, call: Call, number: int) -> dict[str, Any]:
        """Return the values for a launch. The last value of a list repeats."""
        values = {key: series[min(number, len(series) - 1)] for key, series in self._series.items()}
        picked = {key: each for key, each in values.items() if not callable(each)}
        of_exit: dict[str, object] = {}
        for key, each in values.items():
            if callable(each):
                try:
                    picked[key] = _convert_value(self._prefix, key, each(call))
                except SystemExit as stop:
                    of_exit = of_exit or _keywords_of_exit(stop.code)
        return picked | {key: _convert_value(self._prefix, key, value) for key, value in of_exit.items()}


def _is_rank_with_keywords(item: tuple[object, object]) -> bool:
    rank, keywords = item
    return type(rank) is int and rank >= 0 and isinstance(keywords, Mapping)


def _keywords_of_exit(code: object) -> dict[str, object]:
    """What Python does for ``sys.exit(code)``."""
    if code is None or isinstance(code, int):
        return {"status": (code or 0) & 0xFF}
    return {"status": 1, "stderr": f"{code}\n"}


def _check_names(prefix: str, keywords: Mapping[str, Any], known: Collection[str]) -> None:
    for key in keywords:
        if key not in known:
            is_misplaced = key in ProgramKeywords.__annotations__
            hint = "pass it to program() itself" if is_misplaced else nearest(str(key), list(known), _OTHER_NAMES)
            raise TypeError(f"{prefix}: unknown keyword {key!r}: {hint}")


def _convert_value(prefix: str, key: str, value: object) -> object:
    try:
        return _CONVERTERS[key](value)
    except (TypeError, ValueError) as error:
        reason = str(error).removeprefix(f"{value!r}: ")
        raise type(error)(f"{prefix}: {key}={value!r}: {reason}") from None


_OTHER_NAMES = {
    "'takes'": "duration runtime wait sleep time",
    "'status'": "returncode exit_code exit_status",
    "'writes'": "files creates outputs",
    "a function as the second argument": "callback side_effect function",
}

# Signals that stop a process, or that it ignores, cannot be the reason why it exited.
_HARMLESS = ("SIGCHLD", "SIGCONT", "SIGSTOP", "SIGTSTP", "SIGTTIN", "SIGTTOU", "SIGURG", "SIGWINCH", "SIGXFSZ")


def _convert_status(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError("expected an integer")
    deadly = {each.value for each in signal.Signals if each.name not in _HARMLESS}
    if not 0 <= value <= 255 and -value not in deadly:
        raise ValueError("expected an exit code from 0 to 255, or the negated number of a deadly signal")
    return int(value)


def _convert_data(value: object) -> bytes:
    if not isinstance(value, (str, bytes)):
        raise TypeError(f"expected str or bytes, got {type(value).__name__}")
    return value.encode(errors="surrogateescape") if isinstance(value, str) else bytes(value)


def _convert_files(value: object) -> dict[str, bytes]:
    if not isinstance(value, Mapping) or not all(isinstance(path, (str, os.PathLike)) and path for path in value):
        raise TypeError("expected a mapping from paths to contents, such as {'energy.txt': '-3.5'}")
    return {str(os.fspath(path)): _convert_data(data) for path, data in value.items()}


_CONVERTERS: dict[str, Callable[[Any], object]] = {
    "takes": seconds_of,
    "status": _convert_status,
    "stdout": _convert_data,
    "stderr": _convert_data,
    "writes": _convert_files,
}
