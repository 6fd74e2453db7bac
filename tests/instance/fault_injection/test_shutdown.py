"""Conditions that are being called while rank 0 exits."""

from __future__ import annotations

import dataclasses
import os
import re
import shlex
import subprocess
import sys
import threading

import pytest

from pytest_flux import FluxError
from pytest_flux.faults import Broken
from tests.findings.support import recorded
from tests.parity.instances import eventually

pytestmark = pytest.mark.slow

TIMEOUT = 60


def shut_down_during(flux, condition):
    """Let the watcher's thread call ``condition`` after rank 0 has exited."""
    armed, entered, exited = threading.Event(), threading.Event(), threading.Event()

    def delayed(flux):
        if not armed.is_set():
            return True
        entered.set()
        exited.wait(TIMEOUT)
        return condition(flux)

    flux.faults.always(delayed)
    armed.set()
    assert entered.wait(TIMEOUT)
    flux.run(["flux", "shutdown"], check=True)
    flux.brokers[0].wait()
    exited.set()


def shell(flux, script):
    """Run a command as the tested code would, without ``flux.run()`` and without a check."""
    return subprocess.run(script, shell=True, env=flux.env, capture_output=True, text=True)


def wrapping_errors(function):
    def condition(flux):
        try:
            return function(flux)
        except OSError as error:
            raise RuntimeError("the tool has failed") from error

    return condition


def false_beside_a_program(flux):
    thread = threading.Thread(target=shell, args=(flux, "exit 1"))
    thread.start()
    thread.join()
    return False


@pytest.mark.parametrize(
    ("condition", "error"),
    [
        pytest.param(lambda _: False, Broken, id="false"),
        pytest.param(lambda _: {}["key"], KeyError, id="error"),
        pytest.param(lambda _: open("/absent"), FileNotFoundError, id="file"),  # noqa: SIM115
        pytest.param(wrapping_errors(lambda _: open("/absent")), RuntimeError, id="wrapped file"),  # noqa: SIM115
        pytest.param(false_beside_a_program, Broken, id="other thread"),
    ],
)
def test_a_failure_is_raised(flux_instance_factory, condition, error):
    flux = flux_instance_factory(broker="embedded")
    shut_down_during(flux, condition)
    with pytest.raises(error):
        flux.faults.check()


@pytest.mark.parametrize(
    "condition",
    [
        lambda flux: not flux.kvs.exists("forbidden"),
        lambda flux: "forbidden" not in flux.run(["flux", "kvs", "ls"], check=True).stdout,
        lambda flux: flux.run("flux kvs ls >/dev/null && ! flux kvs get forbidden").returncode == 0,
        lambda flux: int(flux.run("flux kvs get forbidden || flux getattr rank").stdout) == 0,
        lambda flux: shell(flux, "flux kvs ls >/dev/null && ! flux kvs get forbidden").returncode == 0,
        lambda flux: int(shell(flux, "flux kvs get forbidden || flux getattr rank").stdout) == 0,
        lambda flux: int(shell(flux, "(flux getattr rank; flux kvs get forbidden) | wc -l").stdout) == 1,
        wrapping_errors(lambda flux: not flux.kvs.exists("forbidden")),
    ],
    ids=[
        "request",
        "command",
        "exit code",
        "parsed output",
        "subprocess",
        "parsed subprocess",
        "pipeline",
        "wrapped",
    ],
)
def test_an_interrupted_condition_applies_after_a_restart(flux_instance_factory, condition):
    flux = flux_instance_factory(broker="embedded")
    with recorded() as found:
        shut_down_during(flux, condition)
        flux.faults.check()
    assert "not-examined" in [each.code for each in found]
    flux.start()
    flux.kvs.put("forbidden", "1")
    with pytest.raises(Broken):
        flux.faults.check()


@pytest.mark.parametrize("give_up", [lambda: False, pytest.fail, sys.exit], ids=["false", "fail", "exit"])
def test_it_does_not_matter_what_follows_a_program(flux_instance_factory, engine, give_up):
    flux = flux_instance_factory(broker=engine)
    with flux.environ(), recorded() as found:
        shut_down_during(flux, lambda _: os.system("flux getattr rank") == 0 or give_up())
        flux.faults.check()
    assert "not-examined" in [each.code for each in found]


class ApiError(Exception):
    """It offers the keys of a response as attributes."""

    def __getattr__(self, name):
        raise (AttributeError if name.startswith("__") else KeyError)(name)


class UnprintableError(Exception):
    def __getattr__(self, name):
        raise KeyError(name)


def raising(error):
    def condition(_):
        raise error

    return condition


@pytest.mark.parametrize(
    ("follow_up", "description"),
    [
        pytest.param(lambda _: False, "Broken: delayed is false", id="false"),
        pytest.param(lambda _: {}["key"], r"KeyError: 'key' \(.*test_shutdown\.py:\d+ ", id="bug"),
        pytest.param(lambda _: subprocess.check_call(["false"]), "CalledProcessError: .*'false'", id="program"),
        pytest.param(raising(ApiError), "ApiError", id="attributes"),
        pytest.param(raising(UnprintableError), "UnprintableError", id="unprintable"),
    ],
)
def test_the_notice_names_what_it_excuses(flux_instance_factory, follow_up, description):
    flux = flux_instance_factory(broker="embedded")
    with recorded() as found:
        shut_down_during(flux, lambda flux: shell(flux, "true") and follow_up(flux))
        flux.faults.check()
    first = next(each.fact for each in found if each.code == "not-examined")
    assert re.search(f"because rank 0 does not respond; a call ended with .*{description}", first)


def test_a_program_counts_without_subprocess(flux_instance_factory):
    def condition(_):
        pid = os.posix_spawnp("flux", ["flux", "getattr", "rank"], os.environ)
        return os.waitpid(pid, 0)[1] == 0

    flux = flux_instance_factory(broker="embedded")
    with flux.environ(), recorded() as found:
        shut_down_during(flux, condition)
        flux.faults.check()
    assert "not-examined" in [each.code for each in found]


@pytest.mark.parametrize("error", [ValueError, KeyboardInterrupt, pytest.fail.Exception])
def test_check_propagates_the_error_of_a_condition_after_rank_0_has_died(flux_instance_factory, error):
    """This holds even if the condition has run a program and the test is handling a ``FluxError``."""
    flux, main = flux_instance_factory(broker="embedded"), threading.current_thread()

    def condition(flux):
        if threading.current_thread() is not main:
            return True
        shell(flux, "true")
        flux.brokers[0].kill()
        flux.brokers[0].wait()
        raise error

    flux.faults.always(condition)
    try:
        flux.rpc("missing.service")
    except FluxError:
        with pytest.raises(error):
            flux.faults.check()
    else:
        pytest.fail("the service exists")


@dataclasses.dataclass(frozen=True)
class Unusual(Exception):
    code: int

    def __eq__(self, other):
        return self.code == other.code

    __hash__ = Exception.__hash__


def test_the_error_of_a_condition_arrives_unchanged(flux_instance_factory):
    def condition(_):
        raise Unusual(1) from KeyError()

    flux = flux_instance_factory(broker="embedded")
    with pytest.raises(Unusual):  # noqa: PT012 - the watcher may find it first
        flux.faults.always(condition)
        flux.faults.check()


@pytest.mark.parametrize(
    ("condition", "error"),
    [
        pytest.param(lambda flux: flux.run(["false"]).returncode == 0, Broken, id="run"),
        pytest.param(lambda flux: shell(flux, "exit 1").returncode == 0, Broken, id="subprocess"),
        pytest.param(wrapping_errors(lambda flux: flux.rpc("missing.service")), RuntimeError, id="wrapped error"),
        pytest.param(raising(ApiError), ApiError, id="attributes"),
    ],
)
def test_a_failure_is_no_excuse_while_rank_0_runs(flux_instance_factory, condition, error):
    flux = flux_instance_factory(broker="embedded")
    with pytest.raises(error):  # noqa: PT012 - the watcher may find it first
        flux.faults.always(condition)
        flux.faults.check()


@pytest.mark.parametrize("in_watcher", [False, True])
def test_a_missing_service_is_excused_only_during_the_shutdown(flux_instance_factory, engine, tmp_path, in_watcher):
    # This script keeps rank 0 responding in the middle of its shutdown.
    place = shlex.quote(str(tmp_path))
    script = f"touch {place}/leaving; until test -e {place}/done; do sleep 0.05; done"
    flux = flux_instance_factory(broker=engine, personality="minimal", attrs={"broker.rc3_path": script})
    main, called = threading.current_thread(), threading.Event()

    def asks_missing_service(flux):
        if (threading.current_thread() is not main) == in_watcher:
            called.set()
            flux.rpc("missing.service")
        return True

    def check():
        called.clear()
        flux.faults.always(asks_missing_service)
        assert not in_watcher or called.wait(TIMEOUT)
        flux.faults.check()

    try:
        with pytest.raises(FluxError):
            check()
        flux.brokers[0].kill("TERM")
        eventually((tmp_path / "leaving").exists, "the shutdown has not begun")
        with recorded() as found:
            check()
        assert (called.is_set(), {each.code for each in found}) == (True, {"not-examined"})
    finally:
        (tmp_path / "done").touch()
