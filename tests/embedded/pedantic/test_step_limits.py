"""A step cannot have all the time that its allocation has left, even if the clock stands still."""

import pytest

import pytest_flux
from pytest_flux import FluxError
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker.jobs.pipeline import check_lifetime
from tests.findings.support import avoids, produces, recorded

REJECTION = "exceeds remaining instance lifetime"
NOW = 1_800_000_000.1


@pytest.mark.parametrize(
    ("duration", "left", "expected"),
    [
        (601, 600, "rejected"),
        (600, 600, "rejected"),
        (599.7, 599.7, "rejected"),
        (599, 599.7, "step-too-long"),
        (599, 600, ""),
        (598.7, 599.7, ""),
        (0, 600, ""),
        (0, 0, ""),
        (0, -1, ""),
    ],
)
def test_the_margin(monkeypatch, duration, left, expected):
    def outcome(mode):
        codes = []
        monkeypatch.setenv(pedantic.VARIABLE, mode)
        monkeypatch.setattr(pedantic, "report", lambda _text, code: codes.append(code))
        try:
            check_lifetime(
                {".validate-duration"}, NOW + left, NOW, {"attributes": {"system": {"duration": duration}}}
            )
        except FluxError:
            return "rejected"
        return " ".join(codes)

    monkeypatch.setattr(pedantic, "relied_on", set())
    assert outcome("0") == outcome("1") == expected


def run_script(script, **settings):
    """Run a batch job that has ten minutes by default. Return its status, its stderr and the codes of findings."""
    conf = {"policy": {"jobspec": {"defaults": {"system": {"duration": "10m"}}}}}
    with recorded() as found, pytest_flux.start(broker="embedded", clock="manual", conf=conf, **settings) as flux:
        flux.run("flux batch -n1 --output=kvs", input=f"#!/bin/sh -e\n{script}\n", check=True)
        [job] = flux.wait_all()
        status, stderr = job.status, job.output().stderr.decode()
    return status, stderr, {each.code for each in found}


@produces("step-too-long")
@pytest.mark.slow
def test_nearly_the_rest_of_the_limit_is_reported():
    status, stderr, codes = run_script("sleep 60; flux run -t$(($(flux job timeleft) - 1)).5s true")
    # Time passes if the machine is very slow, and the step is then rejected in any mode.
    assert (status, stderr, codes) == ("COMPLETED", "", {"step-too-long"}) or REJECTION in stderr


@avoids("step-too-long")
@pytest.mark.slow
def test_shorter_steps_and_those_without_a_limit_pass():
    assert run_script("flux run -t9m true; flux run true", pedantic=True) == ("COMPLETED", "", set())
