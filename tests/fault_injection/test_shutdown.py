"""Conditions that are being called while rank 0 exits."""

from __future__ import annotations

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


@pytest.mark.parametrize(
    ("condition", "error"),
    [(lambda _: False, Broken), (lambda _: {}["key"], KeyError), (lambda _: open("/absent"), FileNotFoundError)],  # noqa: SIM115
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
    ],
    ids=["request", "command", "exit code", "parsed output"],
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


def test_a_failed_command_is_no_excuse_while_rank_0_runs(flux_instance_factory):
    flux = flux_instance_factory(broker="embedded")
    with pytest.raises(Broken):  # noqa: PT012 - the watcher may find it first
        flux.faults.always(lambda flux: flux.run(["false"]).returncode == 0)
        flux.faults.check()


@pytest.mark.parametrize("in_watcher", [False, True])
def test_a_missing_service_is_excused_only_during_the_shutdown(flux_instance_factory, engine, tmp_path, in_watcher):
    # This script keeps rank 0 responding in the middle of its shutdown.
    script = f"touch {tmp_path}/leaving; until test -e {tmp_path}/done; do sleep 0.05; done"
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
