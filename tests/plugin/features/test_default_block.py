"""Without any setting, a test runs inside its instance, unless its fixtures have chosen otherwise."""

import os
import subprocess
from itertools import product

import pytest

from pytest_flux.environment import environ_changes

HEAD = """
import os, subprocess, sys, pytest, pytest_flux
from unittest import mock

def size():
    return subprocess.check_output(["flux", "getattr", "size"], text=True).strip()
"""


def test_the_test_is_inside(flux_instance):
    assert os.environ["FLUX_URI"] == flux_instance.uri


def test_changes_inside_a_block_count_for_new_instances(flux_instance, monkeypatch):
    outside = environ_changes.outside_blocks()
    assert outside.get("FLUX_URI") != flux_instance.uri
    monkeypatch.setenv("PATH", f"/first:{os.environ['PATH']}:/last")
    assert environ_changes.outside_blocks() == {**outside, "PATH": f"/first:{outside['PATH']}:/last"}


@pytest.mark.flux(broker="embedded", clock="manual")
def test_the_jobs_of_another_instance_get_nothing_from_the_block(flux_instance):
    other = flux_instance(clock=None)
    assert "PYTEST_FLUX_CLOCK" not in os.environ
    flux_instance.stop()
    flux_instance.start()
    assert "PYTEST_FLUX_CLOCK" in os.environ
    for environ in (other.env, other.submit(["true"]).env):
        assert "PYTEST_FLUX_CLOCK" not in environ
        assert "libexec/clock" not in environ["PATH"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scope", "choice"),
    [
        *product(
            ["function", "module"],
            ["with cluster.environ(): yield", "with pytest_flux.start(size=2) as own, own.environ(): yield"],
        ),
        ("module", "with pytest_flux.start(size=2) as own, mock.patch.dict(os.environ, own.env): yield"),
    ],
    ids=["function-block", "function-start", "module-block", "module-start", "module-variables"],
)
def test_the_choice_of_a_fixture_wins_for_its_own_tests(run, scope, choice):
    source = f"""{HEAD}
cluster = pytest_flux.flux_instance(size=2, scope={scope!r})

@pytest.fixture(scope={scope!r})
def chosen(cluster):
    {choice}

def test_before(chosen, flux_instance): assert size() == "2"
def test_after(flux_instance, chosen): assert size() == "2"
def test_without(flux_instance): assert size() == "1"
"""
    run(source).assert_outcomes(passed=3)


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_a_fixtures_own_flux_stays_first(run, scope):
    source = f"""{HEAD}
@pytest.fixture(scope={scope!r})
def own_flux(tmp_path_factory):
    command = tmp_path_factory.mktemp("bin") / "flux"
    command.write_text("#!/bin/sh\\necho mock")
    command.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(command.parent), prepend=":")
        yield

def test_it(own_flux, flux_instance):
    assert (size(), flux_instance.run("flux getattr size").stdout) == ("mock", "1\\n")
    with flux_instance.environ():
        assert size() == "1"
"""
    run(source).assert_outcomes(passed=1)


def _address():
    return subprocess.check_output(["flux", "getattr", "local-uri"], text=True).strip()


def test_successive_instances_are_entered(flux_instance_factory, tmp_path):
    for _ in range(3):
        with flux_instance_factory(statedir=tmp_path) as flux:
            assert _address() == flux.uri


@pytest.mark.parametrize("rank", [None, 0])
def test_a_crashed_instance_gives_up_the_test(flux_instance_factory, rank):
    first = flux_instance_factory()
    first.kill(rank)
    second = flux_instance_factory()
    assert _address() == second.uri
    first.kill()
    first.start()
    assert _address() == first.uri


def test_a_restart_brings_the_test_back_from_a_stopped_instance(flux_instance):
    for _ in range(2):
        flux_instance.stop()
        with flux_instance() as other:
            assert _address() == other.uri
        flux_instance.start()
        assert _address() == flux_instance.uri


def test_a_restart_brings_the_test_back_from_a_running_instance(flux_instance):
    flux_instance.stop()
    flux_instance().stop()
    other = flux_instance()
    assert _address() == other.uri
    flux_instance.start()
    assert _address() == flux_instance.uri
    other.stop()
    other.start()
    assert _address() == other.uri


def test_a_restart_brings_the_test_back_to_a_successor(flux_instance):
    flux_instance.stop()
    second = flux_instance()
    second.stop()
    third = flux_instance()
    assert _address() == third.uri
    second.start()
    assert _address() == second.uri
    flux_instance.start()
    assert _address() == flux_instance.uri


def test_a_restart_leaves_the_test_in_its_open_block(flux_instance):
    flux_instance.stop()
    other = flux_instance()
    with other.environ():
        flux_instance.start()
        assert _address() == other.uri


def test_an_open_block_keeps_the_test_in_a_stopped_instance(flux_instance):
    uri = flux_instance.uri
    with flux_instance.environ():
        flux_instance.stop()
        flux_instance()
        assert os.environ["FLUX_URI"] == uri


def test_the_tests_own_address_survives_a_further_instance(flux_instance, monkeypatch):
    flux_instance.stop()
    monkeypatch.setenv("FLUX_URI", "local:///missing")
    flux_instance()
    assert os.environ["FLUX_URI"] == "local:///missing"


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_further_instances_leave_nothing_in_the_environment(run, scope):
    source = f"""{HEAD}
OUTSIDE = {{}}

def environ():
    return {{**os.environ, "PYTEST_CURRENT_TEST": ""}}

def test_before(flux_instance): pass
def test_outside(): OUTSIDE.update(environ())

def test_moves(flux_instance):
    flux_instance.stop()
    with flux_instance(size=2):
        assert size() == "2"
    flux_instance.start()
    assert size() == "1"

def test_outside_again(): assert environ() == OUTSIDE
def test_after(flux_instance): assert size() == "1"
"""
    run(source, f"--flux-scope={scope}").assert_outcomes(passed=5)


@pytest.mark.slow
@pytest.mark.system_flux
def test_further_instances_get_the_installed_flux(run, system_flux, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=":")
    source = f"""{HEAD}
@pytest.mark.flux(broker="embedded")
def test_it(flux_instance):
    with pytest_flux.start() as started:
        assert [each.lifecycle.engine() for each in (started, flux_instance(broker="auto"))] == ["system"] * 2
        assert "embedded" not in started.submit(["flux", "start", "flux", "version"]).output(text=True).stdout
    start = [sys.executable, "-m", "pytest_flux", "-s1", "flux", "version"]
    assert "embedded" not in subprocess.check_output(start, text=True)
"""
    run(source).assert_outcomes(passed=1)
