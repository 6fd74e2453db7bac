"""Nulls and other wrong types in a jobspec are reported, and have flux-core's effect in pedantic mode."""

from __future__ import annotations

import json

import pytest

import pytest_flux
from tests.pedantic.printed import find_reports

FILE = {"mode": 0o100644, "encoding": "utf-8", "data": "text"}
# The attributes, the key in the report, and how the job ends on flux-core.
CASES = [
    ({"cwd": None}, "cwd", "finish=256"),
    ({"cwd": False}, "cwd", "finish=256"),
    ({"environment": None}, "environment", "finish=256"),
    ({"shell": []}, "shell", "finish=256"),
    ({"exec": None}, "exec", "exception"),
    ({"files": {"a": {"mode": 0o644}}}, "files.a", "exception finish=256"),
    ({"files": {"a": FILE | {"data": None}}}, "files.a.data", "exception finish=256"),
    ({"files": {"a": FILE | {"mtime": 1.5}}}, "files.a.mtime", "exception finish=256"),
    ({"shell": {"options": {"coprocess": None}}}, "shell.options.coprocess", "exception finish=256"),
    ({"shell": {"options": {"pty": None}}}, "shell.options.pty", "finish=512"),
    (
        {"environment": {"A": "3"}, "shell": {"options": {"env-expand": {"A": 0}}}},
        "shell.options.env-expand.A",
        "finish=768",
    ),
    ({"job": "name", "files": None, "shell": {"options": None}, "exec": {"job_shell": 1}}, None, "finish=0"),
    ({"cwd": None, "exec": {"test": {"run_duration": "1ms"}}}, None, "finish=0"),
]


def run(instance, attributes):
    """Run a job with these system attributes, and describe its last events."""
    jobspec = {
        "version": 1,
        "resources": [{"type": "slot", "count": 1, "label": "task", "with": [{"type": "core", "count": 1}]}],
        "tasks": [
            {"command": ["/bin/sh", "-c", "test -t 1 && A=2; exit ${A-0}"], "slot": "task", "count": {"total": 1}}
        ],
        "attributes": {"system": {"duration": 0, **attributes}},
    }
    jobs = instance.client.jobs
    return " ".join(
        f"finish={event['context']['status']}" if event["name"] == "finish" else "exception"
        for event in jobs.watch(jobs.submit(jobspec))
        if event["name"] in ("exception", "finish")
    )


def test_reported_by_default():
    with pytest_flux.start(broker="embedded") as instance:
        for attributes, key, _ in CASES:
            before = len(instance.log)
            assert run(instance, attributes) == "finish=0"
            reports = find_reports(instance.log[before:])
            assert [f"attributes.system.{key} " in report for report in reports] == ([True] if key else [])


@pytest.mark.slow
def test_pedantic_mode_does_what_flux_core_does(engine, monkeypatch):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(broker=engine.name, pedantic=True) as instance:
        for attributes, _, ending in CASES:
            assert run(instance, attributes) == ending, json.dumps(attributes)
