"""Handles of Flux's bindings that do not lead to the test's instance."""

from __future__ import annotations

import sys
from types import ModuleType, SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import bindings
from tests.findings.support import avoids, produces

KEPT = """
import pytest
import pytest_flux

saved = {}

def ping(name, flux):
    if name not in saved:
        saved[name] = flux.handle()
    saved[name].rpc("broker.ping", {}).get()

wide = pytest_flux.flux_instance(scope="module")

def test_first(flux_instance, wide):
    ping("own", flux_instance)
    ping("wide", wide)

def test_stopped(flux_instance):
    ping("own", flux_instance)
    assert False

def test_idle(flux_instance):
    ping("wide", flux_instance)
    assert False

def test_same_instance(wide):
    ping("wide", wide)
    assert False

def test_new_handle(flux_instance):
    ping("new", flux_instance)
    flux_instance.stop()
    ping("new", flux_instance)
"""


@pytest.fixture
def has_bindings():
    try:
        bindings.check()
    except ImportError as error:
        pytest.skip(str(error))


@produces("stale-handle")
@avoids("stale-handle")
@pytest.mark.slow
@pytest.mark.usefixtures("has_bindings")
def test_a_handle_of_an_earlier_test(run):
    result = run(KEPT, "--flux-bindings", "--tb=short")
    result.assert_outcomes(passed=1, failed=4)
    report = result.stdout.str().partition("short test summary")[0]
    stale, correct = report.split("_ test_same_instance _")
    assert stale.count("belongs to the instance of an earlier test") == 2
    assert stale.count("started for test_it.py::test_first") == 2
    assert stale.count("--flux-scope") == 2
    assert "earlier test" not in correct


@pytest.mark.parametrize(
    "fake",
    [mock.MagicMock(), mock.Mock(spec=ModuleType), ModuleType("flux"), SimpleNamespace(core=ModuleType("core"))],
    ids=["mock", "mock of a module", "empty module", "namespace"],
)
def test_a_fake_module_is_an_error(monkeypatch, fake):
    monkeypatch.setitem(sys.modules, "flux", fake)
    # An ImportError would skip the test.
    with pytest.raises(RuntimeError, match=r"sys\.modules\['flux'\] is .*not Flux's Python bindings"):
        bindings.open_handle(bindings.import_flux([]), "local:///nowhere")


@pytest.mark.slow
@pytest.mark.usefixtures("has_bindings")
def test_a_spy_gives_a_real_handle(run):
    source = """
        import sys
        from unittest import mock

        def test_it(flux_instance, monkeypatch):
            flux_instance.handle()
            monkeypatch.setitem(sys.modules, "flux", spy := mock.MagicMock(wraps=sys.modules["flux"]))
            assert flux_instance.handle().attr_get("rank") == "0"
            spy.Flux.assert_called_once()
        """
    run(source, "--flux-bindings").assert_outcomes(passed=1)
