"""What a stand-in program does when it is launched: the keywords of ``FluxInstance.program``."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from datetime import timedelta
from typing import Any, NamedTuple, TypedDict

from pytest_flux.client.hints import nearest
from pytest_flux.instance.programs.call import Call
from pytest_flux.instance.programs.reentry import check_not_itself
from pytest_flux.instance.programs.values import CONVERTERS, convert_signal, is_deadly
from pytest_flux.system.unpatched import os

type Varying[T] = T | Sequence[T] | Callable[[Call], T]


class _ResultKeywords(TypedDict, total=False):
    takes: Varying[float | str | timedelta]
    status: Varying[int]
    stdout: Varying[str | bytes]
    stderr: Varying[str | bytes]
    writes: Varying[Mapping[Any, str | bytes]]


class ReactionKeywords(_ResultKeywords, total=False):
    """The keywords of a stand-in's reaction to a signal.

    The keys of ``on_signal`` are signals such as ``"USR1"``, ``"SIGUSR1"`` or a number. A reaction inherits nothing
    from the run, so ``{"TERM": {}}`` exits immediately with 0, and ``{"TERM": {"resume": True}}`` ignores the signal.
    It prints and writes only if it finishes. During a reaction, the same signal is ignored, and a different one
    interrupts it. With ``resume``, the run pauses for the reaction, and can then react again.

    In a parallel job, every task reacts, but only one prints and writes. ``ranks={3: {"on_signal": {}}}`` lets the
    signal kill task 3. If a task dies, or fails with a status of its own, the common reaction prints and writes
    nothing.

    A reaction starts only when the stand-in's function waits or returns, and after ``reads_stdin=True`` has read all
    input. Without a virtual clock, a function defers signals for up to two seconds. While the function waits, the
    reactions that were passed to ``program()`` apply: they end the function, or pause it if they resume. The
    reactions that the function returns apply afterwards.
    """

    resume: Varying[bool]


class RankKeywords(_ResultKeywords, total=False):
    """The keywords that can differ from rank to rank, for type checkers."""

    on_signal: Varying[Mapping[Any, ReactionKeywords]]


class ProgramKeywords(RankKeywords, total=False):
    """The keywords of :meth:`FluxInstance.program`, for type checkers."""

    ranks: Mapping[int, RankKeywords]
    reads_stdin: bool
    exec: Sequence[str | os.PathLike[str]] | Callable[[Call], Sequence[str | os.PathLike[str]]] | None


class Outcome(NamedTuple):
    """The behaviour of one process, or its reaction to a signal. ``takes`` is in seconds."""

    takes: float = 0.0
    status: int = 0
    stdout: bytes = b""
    stderr: bytes = b""
    writes: Mapping[str, bytes] = {}
    on_signal: Mapping[int, Outcome] = {}
    resume: bool = False
    exec: tuple[str, ...] | None = None
    """The program that the process becomes, with its arguments."""

    def without_results(self) -> Outcome:
        """The same for a task that neither prints nor writes."""
        return self._replace(stdout=b"", stderr=b"", writes={})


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
        outcome = self.common if is_leader and not has_failure else self.common.without_results()
        return outcome._replace(**self.by_rank.get(rank, {}))

    def without_end(self) -> Plan:
        """The same for tasks whose run never finishes, but that still react to signals."""
        by_rank = {rank: {**own, "takes": math.inf} for rank, own in self.by_rank.items()}
        return Plan(self.common._replace(takes=math.inf), by_rank)

    def reactions_of(self, rank: int, *, is_leader: bool) -> Mapping[int, Outcome]:
        """Return the reactions of a task. As in :meth:`of`, only a leader produces the common output and files."""
        if not self.has_common_reactions(rank):
            own: Mapping[int, Outcome] = self.by_rank[rank]["on_signal"]
            return own
        reactions = dict(self.common.on_signal)
        for signum, reaction in self.common.on_signal.items():
            if not is_leader or any(self._fails_at(signum, each) for each in self.by_rank):
                reactions[signum] = reaction.without_results()
        return reactions

    def _fails_at(self, signum: int, rank: int) -> bool:
        """Whether a signal that has a common reaction kills a task, or makes it fail with a status of its own."""
        if self.has_common_reactions(rank):
            return False
        own = self.by_rank[rank]["on_signal"].get(signum)
        if own is None:
            return is_deadly(signum)
        return not own.resume and own.status not in (0, self.common.on_signal[signum].status)

    def has_common_reactions(self, rank: int) -> bool:
        """Whether a task reacts to signals as the ordinary ones do."""
        return "on_signal" not in self.by_rank.get(rank, {})

    def is_ordinary(self, rank: int) -> bool:
        """Whether a task has the common run time and the common reactions."""
        return self.takes_common_time(rank) and self.has_common_reactions(rank)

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
        command = common.pop("exec", None)
        self.executes = command is not None
        """Whether each process becomes another program."""
        if self.executes:
            # This list is one value, not a value for each launch.
            common["exec"] = [command]
        self._common = _Keywords(prefix, common, ProgramKeywords)
        if self.executes:
            self._check_exec(name, keywords)
        self._by_rank = {
            rank: _Keywords(f"{prefix}, rank {rank}", each, RankKeywords) for rank, each in ranks.items()
        }
        self.special_ranks = frozenset(ranks)
        series = [
            each for keywords in (self._common, *self._by_rank.values()) for each in keywords.values("on_signal")
        ]
        self.signals = frozenset(signum for each in series if not callable(each) for signum in each)
        """The signals that are known to have a reaction, in some launch and rank."""
        self.may_react = function is not None or any(map(callable, series))
        """Whether a function may return reactions to further signals."""
        self.has_function = function is not None or any(
            each.has_function() for each in (self._common, *self._by_rank.values())
        )
        """Whether :meth:`decide` may run code of the test."""

    def _check_exec(self, name: str, keywords: Mapping[str, Any]) -> None:
        others = [f"{key}=" for key in keywords if key != "exec"]
        if self._function is not None:
            others.append("a function")
        if others:
            problem = (
                f"exec= and {others[0]} are mutually exclusive, because the executed program decides what happens"
            )
            raise TypeError(f"{self._prefix}: {problem}; remove one of them")
        [argv] = self._common.values("exec")
        if not callable(argv):
            check_not_itself(name, argv[0], os.getcwd())

    def decide(
        self,
        call: Call,
        number: int,
        size: int,
        around_function: Callable[[Plan], AbstractContextManager[object]] = nullcontext,
    ) -> Plan:
        """Return the plan of a launch in a job of ``size`` tasks. ``number`` counts launches from 0.

        ``around_function`` gets the plan of the keywords alone, and returns the context in which the function runs.
        """
        by_rank = {rank: keywords.pick(call, number) for rank, keywords in self._by_rank.items() if rank < size}
        plan = Plan(Outcome(**self._common.pick(call, number)), by_rank)
        if self._function is None:
            return plan
        with around_function(plan):
            changes = self._call_function(self._function, call, number)
        return plan._replace(common=plan.common._replace(**changes))

    def _call_function(self, function: Callable[[Call], object], call: Call, number: int) -> dict[str, Any]:
        try:
            returned = function(call)
        except SystemExit as stop:
            returned = _keywords_of_exit(stop.code)
        if returned is None:
            return {}
        if not isinstance(returned, (int, Mapping)):
            expected = "None, an exit code, or a dict such as {'stdout': 'text'}"
            raise TypeError(f"{self._prefix}: the function returned {returned!r}; expected {expected}")
        keywords = {"status": returned} if isinstance(returned, int) else returned
        _check_names(self._prefix, keywords, RankKeywords.__annotations__)
        values = {key: _convert_value(self._prefix, key, value) for key, value in keywords.items()}
        return _pick_reactions(values, call, number)


class _Keywords:
    """Keywords whose values may vary from launch to launch. ``table`` is the TypedDict of the valid ones."""

    def __init__(self, prefix: str, keywords: Mapping[str, Any], table: type) -> None:
        self._prefix = prefix
        _check_names(prefix, keywords, table.__annotations__)
        self._series: dict[str, list[Any]] = {}
        for key, value in keywords.items():
            values = list(value) if isinstance(value, (list, tuple)) else [value]
            if not values:
                raise ValueError(f"{prefix}: {key}={value!r}: expected at least one value")
            self._series[key] = [each if callable(each) else _convert_value(prefix, key, each) for each in values]

    def values(self, key: str) -> list[Any]:
        """Return the values and functions of a keyword, for all launches."""
        return self._series.get(key, [])

    def has_function(self) -> bool:
        """Whether a function computes any value, also in a reaction."""
        if any(callable(each) for series in self._series.values() for each in series):
            return True
        return any(reaction.has_function() for each in self.values("on_signal") for reaction in each.values())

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
        picked |= {key: _convert_value(self._prefix, key, value) for key, value in of_exit.items()}
        return _pick_reactions(picked, call, number)


def _pick_reactions(values: dict[str, Any], call: Call, number: int) -> dict[str, Any]:
    """Return ``values`` with the reactions for one launch."""
    if "on_signal" not in values:
        return values
    reactions = {signum: Outcome(**each.pick(call, number)) for signum, each in values["on_signal"].items()}
    return values | {"on_signal": reactions}


def _convert_reactions(prefix: str, value: object) -> dict[int, _Keywords]:
    if not isinstance(value, Mapping) or not all(isinstance(each, Mapping) for each in value.values()):
        expected = "a mapping from signals to keywords, such as {'USR1': {'status': 75}}"
        raise TypeError(f"{prefix}: on_signal={value!r}: expected {expected}")
    reactions: dict[int, _Keywords] = {}
    for name, keywords in value.items():
        try:
            signum = convert_signal(name)
        except (TypeError, ValueError) as error:
            raise type(error)(f"{prefix}: on_signal: {error}") from None
        place = f"{prefix}, on_signal[{name!r}]"
        if signum in reactions:
            raise ValueError(f"{place}: signal {signum} has a reaction under another name; remove one of them")
        reaction = reactions[signum] = _Keywords(place, keywords, ReactionKeywords)
        always_resumes = "resume" in keywords and all(each is True for each in reaction.values("resume"))
        if always_resumes and any(reaction.values("status")):
            problem = f"status={keywords['status']!r} has no effect with resume=True, because the program continues"
            raise ValueError(f"{place}: {problem}; remove one of them")
    return reactions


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
        if key in known:
            continue
        if key in ProgramKeywords.__annotations__:
            hint = "pass it to program() itself"
        elif key in ReactionKeywords.__annotations__:
            hint = f"it belongs in a reaction, as in on_signal={{'USR1': {{{key!r}: True}}}}"
        else:
            hint = nearest(str(key), list(known), _OTHER_NAMES)
        raise TypeError(f"{prefix}: unknown keyword {key!r}: {hint}")


def _convert_value(prefix: str, key: str, value: object) -> object:
    if key == "on_signal":
        return _convert_reactions(prefix, value)
    try:
        return CONVERTERS[key](value)
    except (TypeError, ValueError) as error:
        reason = str(error).removeprefix(f"{value!r}: ")
        raise type(error)(f"{prefix}: {key}={value!r}: {reason}") from None


_OTHER_NAMES = {
    "'takes'": "duration runtime wait sleep time",
    "'status'": "returncode exit_code exit_status",
    "'writes'": "files creates outputs",
    "'exec'": "wraps passthrough command argv spy",
    "a function as the second argument": "callback side_effect function",
}
