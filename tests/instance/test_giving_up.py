"""When ``run()`` gives up on a program, and which processes it ends. Time and processes are scripted."""

from __future__ import annotations

import itertools
import subprocess
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux.instance import program_tree, stalled_program


@pytest.fixture
def system(monkeypatch):
    """Processes 1 to 3 have the mark. 2 is in the job around the test, and 3 in a job of the test."""
    environments = {1: b"A=1", 2: b"FLUX_JOB_ID=outer", 3: b"A=1\0FLUX_JOB_ID=inner"}
    system = mock.Mock(urandom=bytes, fsencode=str.encode, environment_of=environments.get)
    system.monotonic.side_effect = (step / 2 for step in itertools.count())
    for name in ("os", "time", "process_table"):
        monkeypatch.setattr(program_tree, name, system)
    return system


@pytest.mark.parametrize(
    ("error", "rounds", "killed"),
    [
        (TimeoutError, [[1, 2, 3], [1, 3], [3]], [1, 2, 1]),
        (TimeoutError, itertools.repeat([1]), [1, 1, 1]),
        (TimeoutError, [[3]], []),
        (KeyboardInterrupt, [], []),
    ],
)
def test_descendants_are_killed_until_none_is_left(system, error, rounds, killed):
    system.with_environment.side_effect = rounds
    with pytest.raises(error), program_tree.ending_descendants({"FLUX_JOB_ID": "outer"}):
        raise error
    assert [call.args[0] for call in system.kill.mock_calls] == killed
    assert system.sleep.called == bool(killed)


@pytest.fixture
def popen(monkeypatch):
    """The program finishes at the fifth look. Each reading of the real time is a second later."""
    popen = mock.MagicMock()
    popen.return_value.__exit__.return_value = False
    popen.process = popen.return_value.__enter__.return_value
    popen.process.communicate.side_effect = [*[subprocess.TimeoutExpired("", 1)] * 4, ("out", "err")]
    monkeypatch.setattr(stalled_program.subprocess, "Popen", popen)
    monkeypatch.setattr(stalled_program, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    return popen


def run(count, mode, moments, **options):
    answers = ({"count": count, "mode": mode, "now": moment} for moment in moments for _ in range(2))
    flux = mock.Mock(**{"rpc.return_value.get.side_effect": answers})
    return stalled_program.run_unless_stalled(lambda: flux, 3, ["program"], {"timeout": None, **options})


@pytest.mark.parametrize(
    ("count", "mode", "moments"), [(0, "manual", [5] * 4), (1, "auto", [5] * 4), (1, "manual", [5, 5, 6, 6])]
)
def test_a_program_that_may_still_finish_is_left_alone(popen, count, mode, moments):
    assert run(count, mode, moments, input="in", capture_output=True).stdout == "out"
    assert popen.call_args.kwargs == dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    assert [call.args[0] for call in popen.process.communicate.mock_calls] == ["in", *[None] * 4]


def test_a_program_that_waits_for_a_clock_that_stands_still_is_killed(popen):
    with pytest.raises(stalled_program.ProgramStalled):
        run(1, "manual", [5] * 4)
    assert (popen.call_args.kwargs, popen.process.kill.called) == ({}, True)
