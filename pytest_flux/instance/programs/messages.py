"""The content of the messages for a stand-in process: see ``_Part`` in ``environment/stand_ins/stand_in.py``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.inspection.job_pipes import is_shell
from pytest_flux.clock.thresholds import LONGEST_KILL
from pytest_flux.environment import clock_socket
from pytest_flux.instance.programs.outcome import Outcome
from pytest_flux.instance.programs.reentry import list_paths
from pytest_flux.system.process_table import parent_of
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.programs.server import Request

type _Part = tuple[Any, ...]

_NOT_FOUND = 127


def make_answer(request: Request, outcome: Outcome, clock: str, *, or_real: bool) -> tuple[Any, ...]:
    """The last message. ``clock`` is the path of the clock's socket, or empty."""
    # A task that takes no time is due now, and waits for its turn. Otherwise it would race with the first poll.
    is_timed = bool(clock) and (outcome.takes > 0 or is_shell(parent_of(request.pid)))
    run = _describe(request, outcome, clock if is_timed else "", or_real=or_real)
    return [], [], run, describe_reactions(request, outcome.on_signal, clock)


def make_exec_answer(request: Request, name: str, argv: Sequence[str]) -> tuple[Any, ...]:
    """The last message for a process of the stand-in ``name`` that becomes the program ``argv``."""
    program = argv[0]
    paths = list_paths(program, request.env, request.cwd, skips_stand_ins=program == name)
    problem = "there is no real program to run" if program == name else f"{program}: command not found"
    text = f"{name} (stand-in from flux_instance.program): {problem}\n"
    missing = Outcome(status=_NOT_FOUND, stderr=os.fsencode(text))
    return paths, list(argv), _describe(request, missing, "", or_real=False), {}


def describe_wait(request: Request, clock: str, seconds: float) -> _Part:
    """A wait of the stand-in's function."""
    return _describe(request, Outcome(takes=float(seconds), resume=True), clock, or_real=False)


def describe_reactions(request: Request, reactions: Mapping[int, Outcome], clock: str) -> dict[int, _Part]:
    """The reactions to signals. Only the clock will know whether a signal has come to kill the job."""
    return {
        signum: _describe(request, each, clock if each.takes else "", or_real=each.takes <= LONGEST_KILL, reacts=True)
        for signum, each in reactions.items()
    }


def _describe(request: Request, part: Outcome, clock: str, *, or_real: bool, reacts: bool = False) -> _Part:
    alarm = clock_socket.alarm_request(
        part.takes, request.pid, request.env, or_real=or_real, works=True, reacts=reacts
    )
    return clock, alarm, part.takes, part.status, part.stdout, part.stderr, dict(part.writes), part.resume
