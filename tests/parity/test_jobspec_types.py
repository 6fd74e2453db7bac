"""Nulls and other wrong types in a jobspec are accepted, and fail or change the job later."""

from __future__ import annotations

import json

import pytest

import pytest_flux

FILE = {"mode": 0o100644, "encoding": "utf-8", "data": "text"}
# The attributes, and how the job ends on flux-core.
CASES = [
    ({"cwd": None}, "finish=256"),
    ({"cwd": False}, "finish=256"),
    ({"environment": None}, "finish=256"),
    ({"shell": []}, "finish=256"),
    ({"exec": None}, "exception"),
    ({"files": {"a": {"mode": 0o644}}}, "exception finish=256"),
    ({"files": {"a": FILE | {"data": None}}}, "exception finish=256"),
    ({"files": {"a": FILE | {"mtime": 1.5}}}, "exception finish=256"),
    ({"shell": {"options": {"coprocess": None}}}, "exception finish=256"),
    ({"shell": {"options": {"pty": None}}}, "finish=512"),
    (
        {"environment": {"A": "3"}, "shell": {"options": {"env-expand": {"A": 0}}}},
        "finish=768",
    ),
    ({"job": "name", "files": None, "shell": {"options": None}, "exec": {"job_shell": 1}}, "finish=0"),
    ({"cwd": None, "exec": {"test": {"run_duration": "1ms"}}}, "finish=0"),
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


@pytest.mark.slow
def test_how_the_jobs_end(engine, monkeypatch):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(broker=engine.name) as instance:
        for attributes, ending in CASES:
            assert run(instance, attributes) == ending, json.dumps(attributes)
