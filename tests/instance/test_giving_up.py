"""When ``run()`` gives up on a program, and which processes it ends. Time and processes are scripted."""

from __future__ import annotations

import itertools
from unittest import mock

import pytest

from pytest_flux.instance import program_tree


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
