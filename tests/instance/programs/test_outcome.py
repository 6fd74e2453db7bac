"""How keywords and functions decide what the tasks of a launch do."""

from __future__ import annotations

import re
import signal
import sys
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import Call
from pytest_flux.instance.programs.launches import Launches
from pytest_flux.instance.programs.origin import Origin
from pytest_flux.instance.programs.outcome import Behaviour, Outcome

CALL = Call(["solver", "7"], "/", {}, None)


def outcome(function=None, number=0, **keywords):
    return Behaviour("solver", function, keywords).decide(CALL, number, 1).of(0, is_leader=True)


def test_values_are_converted():
    found = outcome(takes=timedelta(hours=1), status=255, stdout="\udcff", stderr=b"e", writes={Path("a"): "b"})
    assert found == Outcome(3600, 255, b"\xff", b"e", {"a": b"b"})
    assert outcome(status=-signal.SIGKILL).status == -signal.SIGKILL


def test_lists_advance_and_their_last_item_repeats():
    status = [0, lambda call: int(call.argv[1]), 2]
    assert [outcome(number=number, status=status).status for number in range(4)] == [0, 7, 2, 2]


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda _: None, (9, b"")),
        (lambda _: 0, (0, b"")),
        (lambda _: {"stderr": "e"}, (9, b"e")),
        (lambda _: sys.exit(), (0, b"")),
        (lambda _: sys.exit(-1), (255, b"")),
        (lambda _: sys.exit("no input"), (1, b"no input\n")),
    ],
)
def test_a_function_overrides_keywords(function, expected):
    found = outcome(function, status=9)
    assert (found.status, found.stderr) == expected


def test_the_function_of_a_keyword_exits():
    assert outcome(stdout=lambda _: sys.exit(2), status=lambda _: 9, takes=5) == Outcome(5, 2)
    assert outcome(takes=lambda _: sys.exit("no input"), stderr="other") == Outcome(0, 1, b"", b"no input\n")


def test_only_the_leader_prints_and_ranks_override():
    keywords = {"takes": 5, "status": 1, "stdout": "all", "ranks": {0: {"takes": 1}, 2: {"stdout": "two"}}}
    plan = Behaviour("solver", None, keywords).decide(CALL, 0, 3)
    found = [plan.of(rank, is_leader=rank == 0)[:3] for rank in range(3)]
    assert found == [(1, 1, b"all"), (5, 1, b""), (5, 1, b"two")]


@pytest.mark.parametrize(
    ("function", "keywords", "message"),
    [
        ("text", {}, "expected a function as the second argument"),
        (lambda _: "text", {}, "the function returned 'text'"),
        (lambda _: {"ranks": {}}, {}, "pass it to program() itself"),
        (None, {"status": True}, "expected an integer"),
        (None, {"status": "1"}, "expected an integer"),
        (None, {"status": lambda _: 256}, "status=256: expected an exit code"),
        (None, {"writes": {"": "x"}}, "mapping from paths"),
        (None, {"writes": {1: "x"}}, "mapping from paths"),
        (None, {"reads_stdin": "yes"}, "expected True or False"),
        (None, {"rank": {}}, "did you mean 'ranks'?"),
        (None, {"ranks": [1]}, "mapping from task ranks"),
        (None, {"ranks": {-1: {}}}, "mapping from task ranks"),
        (None, {"ranks": {"1": {}}}, "mapping from task ranks"),
        (None, {"ranks": {1: 3}}, "mapping from task ranks"),
        (None, {"ranks": {1: {"status": 300}}}, "program('solver'), rank 1: status=300"),
        (None, {"on_signal": "USR1"}, "mapping from signals to keywords"),
        (None, {"on_signal": {"USR1": 75}}, "mapping from signals to keywords"),
        (None, {"on_signal": {"USR3": {}}}, "on_signal: signal 'USR3'"),
        (None, {"on_signal": {0: {}}}, "signal 0: this system has no such signal"),
        (None, {"on_signal": {True: {}}}, "expected a number, or a name"),
        (None, {"on_signal": {9: {}}}, "no program can catch SIGKILL"),
        (None, {"on_signal": {"stop": {}}}, "no program can catch SIGSTOP"),
        (None, {"on_signal": {"TERM": {}, 15: {}}}, "has a reaction under another name"),
        (
            None,
            {"on_signal": {"USR1": {"take": 1}}},
            "on_signal['USR1']: unknown keyword 'take': did you mean 'takes'?",
        ),
        (None, {"on_signal": {"USR1": {"on_signal": {}}}}, "pass it to program() itself"),
        (None, {"on_signal": {"USR1": {"resume": 1}}}, "resume=1: expected True or False"),
        (None, {"on_signal": {"USR1": {"resume": True, "status": 75}}}, "status=75 has no effect with resume=True"),
        (None, {"ranks": {1: {"on_signal": {"USR1": {"status": 300}}}}}, "rank 1, on_signal['USR1']: status=300"),
        (None, {"resume": True}, "it belongs in a reaction"),
        (lambda _: {"resume": True}, {}, "it belongs in a reaction"),
        (lambda _: {"on_signal": {"KILL": {}}}, {}, "no program can catch SIGKILL"),
    ],
)
def test_mistakes(function, keywords, message):
    with pytest.raises((TypeError, ValueError), match=re.escape(message)):
        outcome(function, **keywords)


def make_venue(**attributes):
    return mock.Mock(innermost_job=lambda origin: SimpleNamespace(**attributes) if origin.jobs else None)


def make_launches(*command):
    calls, venue = [], make_venue(command=list(command), _directory="/", tasks=4)
    return calls, partial(Launches(calls).join, ["x"], "/", venue=venue)


def test_the_nth_runs_of_all_tasks_are_one_launch():
    calls, join = make_launches("sh")
    ranks = [2, 2, 1, 3, 1, None, None]
    numbers = [join({"R": str(rank)}, origin=Origin((7,), rank)).number for rank in ranks]
    assert numbers == [0, 1, 0, 0, 1, 2, 3]
    assert [call.env["R"] for call in calls] == ["1", "1", "None", "None"]


@pytest.mark.parametrize(
    ("command", "ranks", "arrivals", "writers"),
    [
        (["/bin/x"], {}, [2, 0], [0]),
        (["x", "y"], {}, [2, 0], [2]),
        (["sh"], {3: {"takes": 1}}, [3, 2, 0], [2]),
        (["x"], {0: {"takes": 1}}, [0, 2, 1], [1]),
        (["x"], {0: {"takes": 5, "status": 0}}, [1, 0], [0]),
        (["x"], {rank: {"takes": 1} for rank in range(4)}, [1, 0], [0]),
        (["x"], {0: {"takes": 1, "status": -signal.SIGSEGV}}, [0, 1], []),
        (["x"], {3: {"status": 1}}, [0, 3], []),
        (["x"], {4: {"status": 1}}, [0, 3], [0]),
    ],
)
def test_which_task_delivers_the_results(command, ranks, arrivals, writers):
    _, join = make_launches(*command)
    behaviour = Behaviour("x", None, {"takes": 5, "writes": {"result": ""}, "ranks": ranks})
    found = []
    for rank in arrivals:
        launch = join({}, origin=Origin((7,), rank))
        launch.plan = behaviour.decide(launch.call, 0, launch.size)
        found += [rank] if launch.outcome_of(rank).writes else []
    assert found == writers


def test_reactions_vary_from_launch_to_launch():
    save = {"status": [0, 75], "resume": [True, False], "stdout": lambda call: call.argv[1]}
    found = [outcome(number=number, on_signal=[{"sigterm": save}, {15: save}, {}]).on_signal for number in range(3)]
    assert found == [{15: Outcome(stdout=b"7", resume=True)}, {15: Outcome(status=75, stdout=b"7")}, {}]


@pytest.mark.parametrize(
    ("ranks", "writers"),
    [
        ({}, [0]),
        ({0: {"takes": 1}}, [1]),
        ({0: {"on_signal": {"TERM": {"status": 75}}}}, [1]),
        ({0: {"on_signal": {"TERM": {"resume": True}}}, 1: {"takes": 1}, 2: {"takes": 1}}, [1]),
        ({2: {"status": 1}}, [0]),
        ({2: {"on_signal": {"TERM": {"status": 1}}}}, []),
        ({2: {"on_signal": {}}}, []),
    ],
)
def test_which_task_delivers_the_results_of_a_reaction(ranks, writers):
    _, join = make_launches("x")
    save = {"TERM": {"status": 75, "writes": {"state": ""}}}
    behaviour = Behaviour("x", None, {"takes": 5, "on_signal": save, "ranks": ranks})
    found = []
    for rank in (2, 1, 0):
        launch = join({"FLUX_JOB_SIZE": "3"}, origin=Origin((7,), rank))
        launch.plan = behaviour.decide(launch.call, 0, launch.size)
        found += [rank for each in launch.outcome_of(rank).on_signal.values() if each.writes]
    assert found == writers


@pytest.mark.parametrize(("was_read", "expected"), [(False, 1), (True, 2)])
def test_the_input_is_that_of_the_lowest_rank_unless_a_function_has_read_another(was_read, expected):
    calls, join = make_launches("sh")
    for rank in (2, 1, 3):
        stdin = SimpleNamespace(was_read=was_read, read=lambda rank=rank: rank)
        join({}, origin=Origin((7,), rank)).offer_input(rank, stdin)
    assert calls[0].stdin == expected


@pytest.mark.parametrize(
    ("env", "origin", "size"),
    [
        ({"FLUX_JOB_SIZE": "9"}, Origin((7,), 2), 9),
        ({}, Origin((7,), 2), 3),
        ({}, Origin((), 2), 3),
        ({}, Origin((7,)), 1),
    ],
)
def test_the_size_of_a_launch_if_the_job_does_not_tell(env, origin, size):
    assert Launches([]).join(["x"], "/", env, make_venue(tasks=None), origin).size == size
