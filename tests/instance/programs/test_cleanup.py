"""A stand-in leaves nothing behind, in whichever way it ends. No broker is needed for that."""

from __future__ import annotations

import os
import subprocess
from unittest import mock

import pytest

from pytest_flux.instance.programs import program


@pytest.fixture
def instance():
    """An instance that was not started for tests, so that a stand-in makes a directory of its own."""
    run = mock.Mock(uri="local:///missing/local-0", rundir="/missing", sandbox=None, pid=None, is_over=False)
    run.configure_mock(**{"variables.return_value": {}, "engine.return_value": None})
    lifecycle = mock.Mock(run=run, may_respond=False, present_owners=list)
    lifecycle.configure_mock(**{"added.programs": [], "settings.timeout": 60})
    return mock.Mock(lifecycle=lifecycle)


def test_the_finalizer_removes_it_and_raises_the_error_of_its_function(instance):
    path, solver = os.environ["PATH"], program.Program(instance, "solver", lambda _: 1 / 0, {})
    texts = [repr(solver)]
    reader, writer = os.pipe()
    with open(writer, "wb", buffering=0) as pipe:
        subprocess.run([solver.path], stdin=reader, capture_output=True, env={}, check=False)
        os.close(reader)
        with pytest.raises(ZeroDivisionError):
            instance.lifecycle.fixture_host.add_finalizer.call_args.args[0]()
        with pytest.raises(BrokenPipeError):
            pipe.write(b"x")
    assert [*texts, repr(solver)] == ["<Program solver, 0 calls>", "<Program solver, 1 call>"]
    assert (instance.lifecycle.added.programs, os.environ["PATH"]) == ([], path)
    assert not os.path.exists(solver._directory.path)
    instance.lifecycle.run.connections.close_own.assert_called_once()


def test_a_failed_start_removes_its_directory(instance, monkeypatch):
    write = mock.Mock(side_effect=PermissionError)
    monkeypatch.setattr(program, "write_executable", write)
    with pytest.raises(PermissionError):
        program.Program(instance, "solver", None, {})
    assert not os.path.exists(os.path.dirname(write.call_args.args[1]))


def test_ranks_are_not_missed_before_the_first_launch(instance):
    solver = program.Program(instance, "solver", None, {"ranks": {1: {"status": 1}}})
    solver.close()
    solver.check()
    assert solver.calls == []
