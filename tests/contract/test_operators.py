"""``in``, ``==`` and ``bool`` on public objects must not let a wrong assertion pass."""

from __future__ import annotations

from unittest import mock

import pytest

import pytest_flux
from tests import surface

_BY_PYTHON = (BaseException, dict, list, str, tuple)


@pytest.fixture(scope="module")
def flux():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


@pytest.fixture(scope="module")
def job(flux):
    return flux.submit("echo Résumé; echo Error: no input >&2")


def test_iterable_classes_define_in():
    """Every public iterable class except ``Events`` defines ``__contains__``.

    Without it, ``in`` compares with each item. For ``Events`` that never finishes, so it raises TimeoutError.
    """
    kinds = [each for each in surface.classes() if not issubclass(each, _BY_PYTHON)]
    iterable = [each for each in kinds if hasattr(each, "__iter__") or hasattr(each, "__getitem__")]
    assert [each for each in iterable if not hasattr(each, "__contains__")] == [pytest_flux.Events]


def test_in_searches_both_streams(flux, job, tmp_path):
    outputs = [job.output(), job.output(text=True)]
    flux.dump(tmp_path / "dump.tar")
    with pytest_flux.open_dump(tmp_path / "dump.tar") as dump:
        outputs.append(dump.job(job.id).output())
    for output in outputs:
        for text in "Résumé", "Error":
            assert text in output
            assert text.encode() in output
        assert mock.ANY in output
        for absent in "Warning", "\nError", "", b"", 1:
            assert absent not in output


def test_outputs_are_compared_by_their_streams(flux, job):
    assert job.output() == job.output() != flux.submit(["true"]).output()
    assert job.output(text=True) == ("Résumé\n", "Error: no input\n")
    assert len({job.output(), job.output()}) == 1


def test_entries_of_the_kvs_are_compared_by_value(flux):
    flux.kvs.put("directory.a", "1")
    before = flux.kvs.ls("directory")
    assert flux.kvs.ls("directory") == before
    assert {flux.kvs.entry("directory.a")} == {before["a"]}
    flux.kvs.put("directory.a", "2")
    assert flux.kvs.ls("directory") != before


def test_in_on_a_request(flux):
    rpc = flux.client.rpc("attr.get", {"name": "size"})
    with pytest.raises(TypeError, match=r"in rpc\.get\(\)"):
        assert "value" not in rpc
    assert rpc.get() in rpc
    assert {} not in rpc


def test_handles_of_one_broker_are_equal(flux):
    assert flux.brokers[0] in flux.brokers
    assert {flux.brokers[0]} == {flux.owner.brokers[0]}
    other = pytest_flux.FluxInstance()
    assert flux.brokers[0] != other.brokers[0]
    other.kill()
