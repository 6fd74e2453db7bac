"""Each kind of fault is declared once, in ``KINDS``. These tests name the other places that lack it."""

from __future__ import annotations

import pickle
import re
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import faults
from pytest_flux.faults import bad_day, bad_days, kill
from pytest_flux.instance.fault_injection.base import Fault
from pytest_flux.instance.fault_injection.catalog import Catalog
from pytest_flux.instance.fault_injection.kinds import KINDS

HERE = Path(__file__).parent


def descendants(base):
    return {found for child in base.__subclasses__() for found in (child, *descendants(child))}


def test_every_kind_is_declared():
    kinds = {kind for kind in descendants(Fault) if kind.__name__.islower()}
    assert not kinds - set(KINDS), "add these to KINDS in instance/fault_injection/kinds/__init__.py"


@pytest.mark.parametrize("kind", KINDS)
def test_each_kind_is_exported_documented_and_tested(kind):
    name = kind.__name__
    assert getattr(faults, name, None) is kind, f"import {name} in pytest_flux/faults.py"
    assert name in faults.__all__, f"add {name} to __all__ in pytest_flux/faults.py"
    assert f"``{name}(" in (HERE.parents[2] / "docs/faults.rst").read_text("utf-8"), f"add {name} to docs/faults.rst"
    tests = "".join(path.read_text("utf-8") for path in HERE.glob("test_*.py"))
    assert re.search(rf"(?<![\w.]){name}\(", tests), f"test {name} in tests/instance/fault_injection/"
    try:
        fault = kind(**Catalog(3600, 1, {}).variants(kind)[0][0])
    except TypeError as error:
        pytest.fail(
            f"add values for the keywords of {name} to _OPTIONS in instance/fault_injection/catalog.py: {error}"
        )
    assert eval(repr(fault), vars(faults)) == fault


@pytest.mark.parametrize("signal", [0, -9, 65, 999, "NOPE", 9.0, True, None], ids=repr)
def test_impossible_signals(signal):
    with pytest.raises((TypeError, ValueError), match="signal"):
        kill(job=1, signal=signal)


def test_signals_by_name():
    assert kill(job=1, signal="SIGKILL") == kill(job=1)
    assert kill(job=1, signal=64).signal == 64
    with pytest.raises(ValueError, match=r"a number from 1 to 64$"):
        kill(job=1, signal=65)
    with pytest.raises(faults.ImpossibleFault, match="did you mean 'SIGTERM'"):
        kill(job=1, signal="TREM")


def test_an_impossible_fault_raises_a_value_error_that_can_be_pickled():
    cases = (faults.drain, {"rank": 9}), (faults.lose, {"rank": 9}), (kill, {"job": 1, "signal": 999})
    with pytest_flux.start(broker="embedded") as flux:
        for kind, arguments in cases:
            with pytest.raises(ValueError, match=f"^{kind.__name__}") as caught:
                flux.faults.add(kind(**arguments))
            assert isinstance(caught.value, pytest_flux.PytestFluxError)
            assert repr(pickle.loads(pickle.dumps(caught.value))) == repr(caught.value)


@pytest.mark.parametrize("make", [bad_day, bad_days])
@pytest.mark.parametrize("setting", [{"broker": "system"}, {"broker": "/usr/bin/flux"}, {"clock": None}], ids=repr)
def test_settings_that_a_day_cannot_honor(make, setting):
    pytest.importorskip("hypothesis")
    with pytest.raises(ValueError, match=rf"^{make.__name__}\(.*virtual clock.*flux_instance.faults"):
        make(**setting)


def test_a_day_keeps_the_settings_that_it_is_given():
    settings = bad_day(broker="auto", clock="auto", exit_timeout=5).instance_settings()
    assert (settings["broker"], settings["clock"], settings["exit_timeout"]) == ("embedded", "auto", 5)
