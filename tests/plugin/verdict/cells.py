"""The tests that ``test_checks.py`` runs: for each check, way and ending, a wrong test and then a correct one."""

import os
import signal
import threading

import pytest

import pytest_flux
from pytest_flux.faults import kill

pytestmark = pytest.mark.flux(findings=["error:job-failed", "error:rejected-submission", "error:stand-in-bypassed"])
SETTINGS = {"size": 2, "exit_timeout": 600}


def started(request):
    with pytest_flux.start(broker=request.config.getoption("flux_broker"), **request.cls.settings) as flux:
        yield prepare(flux)


def of_factory(request, flux_instance_factory):
    return prepare(flux_instance_factory(**request.cls.settings))


def of_fixture(instance):
    return prepare(instance)


def prepare(flux):
    flux.program("solver", lambda call: call.argv.index("--input") and None)
    return flux


WAYS = {
    "private": ("function", of_fixture, {}),
    "reused": ("class", of_fixture, {}),
    "steps": ("class", of_fixture, {"restore": False}),
    "imported": ("module", of_fixture, {}),
    "factory": ("class", of_factory, {}),
    "start": ("function", started, {}),
    "wide_start": ("class", started, {}),
}

ENDINGS = {
    "teardown": lambda flux: None,
    "stop": lambda flux: flux.stop(),
    "kill": lambda flux: flux.kill(),
    "shutdown": lambda flux: flux.run("flux shutdown"),
}


def break_condition(flux):
    # Only the last check may see the change. Otherwise the watcher's thread would race with the ending.
    broken, thread = [], threading.current_thread()
    flux.faults.always(lambda _: not broken or threading.current_thread() is not thread)
    broken.append(True)
    return broken.clear


def crash_broker(flux):
    os.kill(flux.brokers[1].pid, signal.SIGKILL)
    flux.brokers[1].wait()


def bypass(flux):
    flux.program("env")
    flux.submit(["/usr/bin/env", "true"]).wait()


MISTAKES = {
    "job": lambda flux: flux.submit(["false"]).wait(),
    "rejection": lambda flux: flux.run("flux submit --queue=absent true"),
    "bypass": bypass,
    "condition": break_condition,
    "fault": lambda flux: flux.faults.add(kill(job="absent")),
    "stand_in": lambda flux: flux.run(["solver", "--inptu"]),
    "crash": crash_broker,
}


def make_cell(check, way, ending):
    """The names that a module needs for one cell."""
    scope, provide, keywords = WAYS[way]

    class TestCell:
        settings = SETTINGS if check == "crash" else {}

        def test_wrong(self, flux, request):
            if callable(repair := MISTAKES[check](flux)):
                request.addfinalizer(repair)
            ENDINGS[ending](flux)

        def test_correct(self, flux):
            flux.start()
            flux.submit(["true"]).check()

    instance, earlier = pytest_flux.flux_instance(scope=scope, **keywords, **TestCell.settings), {}
    if way == "imported":
        # pytest makes a second definition, as for an import, but the cached `flux` keeps the instance of the first.
        TestCell.instance = instance
        earlier = {"test_earlier": lambda flux: None}

    return {
        **earlier,
        "pytestmark": pytestmark,
        "instance": instance,
        "flux": pytest.fixture(provide, scope=scope, name="flux"),
        "TestCell": TestCell,
    }
