"""Which job and task a stand-in process belongs to, with scripted instances and processes."""

from __future__ import annotations

import os
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.instance.programs import origin, program
from pytest_flux.instance.programs.origin import Origin, Origins
from pytest_flux.protocol.eventlog import encode_event, make_event

OURS, INNER = "local:///ours/local-0", "local:///inner/local-0"
PROCESS = 1 << 30
"""A process id that no system gives out. Its ancestors have the following ids."""

ATTRIBUTES = {
    OURS: {"rundir": "/ours"},
    "local:///rank1/local-1": {"rundir": "/ours"},
    INNER: {"rundir": "/inner", "jobid": "7", "parent-uri": OURS},
    "local:///unrelated/local-0": {"rundir": "/unrelated", "jobid": "7", "parent-uri": "ssh://outer"},
}
TASK = {"FLUX_JOB_ID": "8", "FLUX_TASK_RANK": "2", "FLUX_JOB_TMPDIR": "/job"}


@pytest.fixture
def system(monkeypatch):
    """``names`` are those of PROCESS and its ancestors. ``tasks`` has the only task of each instance's job."""
    system = SimpleNamespace(names=[], tasks={}, connections=[])

    def connect(uri, _):
        flux = mock.MagicMock(uri=uri, getattr=ATTRIBUTES[uri].get, **{"__exit__.return_value": False})
        job = {"id": 7, "annotations": {"user": {"uri": "ssh://host/inner/local-0"}}} if uri == OURS else {"id": 8}
        flux.jobs.list.return_value = [{"id": 1}, job]
        init = make_event("shell.init", {"service": "shell", "leader-rank": 0}, timestamp=1)
        log = {origin._EXEC_LOG: encode_event(make_event("init", timestamp=1)) + encode_event(init)}
        flux.jobs.lookup.side_effect = [FluxError(2), log]
        flux.rpc.return_value.get.return_value = {"value": ATTRIBUTES[uri]["rundir"], "uri": uri}
        flux.__enter__.return_value = flux
        system.connections.append(flux)
        return flux

    monkeypatch.setattr(origin, "connect", connect)
    monkeypatch.setattr(origin, "decode_hostpids", lambda table: {3: ("host", system.tasks.get(table["uri"]))})
    monkeypatch.setattr(origin, "is_served", lambda path: path != "/gone/local-0")
    monkeypatch.setattr(origin, "name_of", lambda pid: system.names[pid - PROCESS])
    monkeypatch.setattr(
        origin, "parent_of", lambda pid: pid + 1 if pid + 1 - PROCESS < len(system.names) else os.getpid()
    )
    monkeypatch.delenv("FLUX_JOB_TMPDIR", raising=False)
    return system


@pytest.mark.parametrize(
    ("env", "expected", "connections"),
    [
        ({**TASK, "FLUX_URI": "local:///ours/local-3"}, Origin((8,), 2), 0),
        ({**TASK, "FLUX_URI": "local:///rank1/local-1"}, Origin((8,), 2), 1),
        ({**TASK, "FLUX_URI": INNER}, Origin((7, 8), 2), 1),
        ({**TASK, "FLUX_URI": INNER, "FLUX_TASK_RANK": ""}, Origin((7,)), 1),
        ({**TASK, "FLUX_URI": OURS, "FLUX_JOB_TMPDIR": None}, Origin(), 0),
        ({**TASK, "FLUX_URI": "local:///unrelated/local-0"}, Origin((), 2, ("/unrelated", 8)), 1),
        ({**TASK, "FLUX_URI": "local:///gone/local-0"}, Origin(), 0),
    ],
)
def test_the_origin_is_found_from_the_environment(system, env, expected, connections):
    system.names, origins = ["solver"], Origins(OURS, "/ours", 1)
    assert ([origins.find(env, PROCESS) for _ in range(2)], len(system.connections)) == ([expected] * 2, connections)


@pytest.mark.parametrize(
    ("env", "names", "tasks", "expected"),
    [
        ({}, "solver flux-shell", {OURS: 0}, Origin((7,), 3)),
        ({}, "solver flux-shell flux-broker flux-shell", {OURS: 2, INNER: 0}, Origin((7, 8), 3)),
        ({}, "solver flux-broker flux-shell", {OURS: 1}, Origin((7,), 3)),
        ({"FLUX_URI": INNER}, "solver flux-broker flux-shell", {OURS: 1}, Origin((7,))),
        ({"FLUX_URI": INNER}, "solver flux-shell", {}, Origin((7,))),
    ],
)
def test_the_origin_is_found_from_ancestor_processes(system, env, names, tasks, expected):
    system.names, system.tasks = names.split(), {uri: PROCESS + index for uri, index in tasks.items()}
    assert Origins(OURS, "/ours", 1).find(env, PROCESS) == expected


@pytest.mark.parametrize(
    ("error", "kind"),
    [(KeyError(), KeyError), (pytest.fail.Exception(), pytest.fail.Exception), (KeyboardInterrupt(), RuntimeError)],
)
def test_errors_that_would_end_the_teardown_are_wrapped(error, kind):
    assert type(program._safe_for_teardown("solver", error)) is kind
