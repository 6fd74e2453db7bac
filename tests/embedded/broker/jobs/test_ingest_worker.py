"""Plugins of the user that complete and check jobspecs, in Python."""

from __future__ import annotations

import errno
import json
import os
import resource
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux.client.jobspec import from_command
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.jobs.ingest_worker import IngestWorker
from pytest_flux.protocol.errors import FluxError
from pytest_flux.reactor.reactor import Reactor

DEADLINE = 60.0

VALIDATOR = """
from flux.job.validator import ValidatorPlugin

class Validator(ValidatorPlugin):
    def __init__(self, parser):
        parser.add_argument("--forbidden")

    def configure(self, args):
        self.forbidden = args.forbidden

    def validate(self, job):
        if job.jobspec["tasks"][0]["command"][0] == self.forbidden:
            return (22, f"{self.forbidden} is forbidden here")
"""
FROBNICATOR = """
from flux.job.frobnicator import FrobnicatorPlugin

class Frobnicator(FrobnicatorPlugin):
    def __init__(self, parser):
        pass

    def frob(self, jobspec, userid, urgency, flags):
        jobspec.setattr("system.bank", f"urgency {urgency}")
"""


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_plugins_of_the_user_complete_and_refuse_jobs(tmp_path: Path) -> None:
    validator, frobnicator = tmp_path / "check.py", tmp_path / "complete.py"
    validator.write_text(VALIDATOR)
    frobnicator.write_text(FROBNICATOR)
    config = {
        "ingest": {
            "validator": {"plugins": ["jobspec", str(validator)], "args": ["--forbidden=false"]},
            "frobnicator": {"plugins": ["defaults", str(frobnicator)]},
        }
    }
    with pytest_flux.start(size=1, broker="embedded", conf=config) as instance:
        jobs = instance.client.jobs
        job_id = jobs.submit(from_command(["true"]))
        assert jobs.result(job_id, timeout=DEADLINE).exit_code == 0
        jobspec = instance.run(["flux", "job", "info", str(job_id), "jobspec"]).stdout
        assert json.loads(jobspec)["attributes"]["system"]["bank"] == "urgency 16"
        with pytest.raises(FluxError, match="false is forbidden here"):
            jobs.submit(from_command(["false"]))
        instance.rpc("config.load", {"ingest": {"validator": {"plugins": ["/no/such.py"]}}})
        with pytest.raises(FluxError, match="worker unexpectedly exited"):
            jobs.submit(from_command(["true"]))
        instance.rpc("config.load", {})
        assert jobs.result(jobs.submit(from_command(["false"])), timeout=DEADLINE).exit_code == 1


PATIENT = """
from flux.job.validator import ValidatorPlugin

class Validator(ValidatorPlugin):
    def __init__(self, parser):
        parser.add_argument("--gate")

    def configure(self, args):
        self.gate = args.gate

    def validate(self, job):
        open(self.gate).read()
"""


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_a_new_configuration_lets_a_plugin_finish(tmp_path: Path) -> None:
    validator, gate = tmp_path / "check.py", tmp_path / "gate"
    validator.write_text(PATIENT)
    os.mkfifo(gate)

    def conf(path: str) -> dict[str, Any]:
        return {"ingest": {"validator": {"plugins": [str(validator)], "args": [f"--gate={path}"]}}}

    with pytest_flux.start(size=1, broker="embedded", conf=conf(str(gate))) as instance:
        jobs = instance.client.jobs
        early = jobs.begin_submit(from_command(["true"]))
        with open(gate, "w"):  # it waits for the plugin
            instance.rpc("config.load", conf("/dev/null"))
            late = jobs.submit(from_command(["true"]))
        assert {jobs.result(job, timeout=DEADLINE).exit_code for job in (early.get()["id"], late)} == {0}


TALKATIVE = """
from flux.job.validator import ValidatorPlugin

class Validator(ValidatorPlugin):
    def __init__(self, parser):
        pass

    def validate(self, job):
        command = job.jobspec["tasks"][0]["command"]
        if command[0] == "echo":
            print(command[1])
        if command[0] == "false":
            return (22, "false is forbidden here")
"""


@pytest.mark.usefixtures("flux_python")
@pytest.mark.parametrize("text", ["hello", *(pytest.param(text, marks=pytest.mark.slow) for text in ("5", "{}"))])
def test_a_validator_plugin_that_prints_to_stdout_fails_only_that_submission(tmp_path: Path, text: str) -> None:
    validator = tmp_path / "check.py"
    validator.write_text(TALKATIVE)
    config = {"ingest": {"validator": {"plugins": [str(validator)]}}}
    with pytest_flux.start(size=1, broker="embedded", conf=config) as instance:
        jobs = instance.client.jobs
        with pytest.raises(
            FluxError, match=r"validator: .* is not a valid response: plugins must print to sys\.stderr"
        ):
            jobs.submit(from_command(["echo", text]))
        with pytest.raises(FluxError, match="false is forbidden here"):
            jobs.submit(from_command(["false"]))
        assert jobs.result(jobs.submit(from_command(["true"])), timeout=DEADLINE).exit_code == 0


def test_a_worker_that_cannot_start_responds_with_an_error() -> None:
    reactor = Reactor()
    worker = IngestWorker(reactor, Attributes(), "validator", [])
    answers: list[dict[str, Any]] = []
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        worker.ask({}, answers.append)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        reactor.close()
    assert answers == [{"errnum": errno.EMFILE, "errstr": "the validator cannot start: Too many open files"}]
