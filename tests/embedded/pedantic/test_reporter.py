"""Where a broker sends the report of a leniency."""

from __future__ import annotations

import errno
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker.core import leniency_reports
from pytest_flux.embedded.pedantic import reporter

FIXTURE = {"broker.rc2_none": "1"}


@pytest.mark.parametrize(
    ("attributes", "rank", "has_outer", "sent", "printed"),
    [
        ({}, 0, False, "ab", "ab"),
        ({}, 1, False, "b", "b"),
        ({}, 0, True, "ab", ""),
        (FIXTURE, 0, True, "", "abb"),
        ({**FIXTURE, "parent-uri": "local://outer"}, 0, True, "ab", ""),
    ],
)
def test_only_a_fixture_repeats_its_reports(monkeypatch, capfd, attributes, rank, has_outer, sent, printed):
    ask = mock.Mock(return_value=has_outer or None)
    monkeypatch.setattr(leniency_reports, "ask", ask)
    broker = leniency_reports.Reporter(attributes)
    broker.report("a")
    broker.begin(rank)
    broker.report("b")
    broker.report("b")
    assert "".join(call.args[1] for call in ask.mock_calls) == sent
    assert capfd.readouterr().err == "".join(f"{pedantic.PREFIX}{text}\n" for text in printed)


@pytest.mark.parametrize("text", ["", "text"])
def test_a_broker_answers_a_report(monkeypatch, text):
    request, reports = SimpleNamespace(field=lambda name, _, default=None: {"text": text}.get(name, default)), []
    monkeypatch.setattr(pedantic, "report", lambda text, *_: reports.append(text))
    monkeypatch.setenv(pedantic.VARIABLE, "0")
    leniency_reports.answer_report(request)
    monkeypatch.setenv(pedantic.VARIABLE, "1")
    with pytest.raises(FluxError):
        leniency_reports.answer_report(request)
    assert reports == ([text] if text else [])


def test_only_local_embedded_brokers_are_asked(monkeypatch):
    connection = mock.MagicMock(**{"__exit__.return_value": False, "rpc.side_effect": FluxError(errno.ENOSYS)})
    connection.__enter__.return_value = connection
    monkeypatch.setattr("pytest_flux.client.connection.Connection", lambda *_, **__: connection)
    assert (reporter.ask("ssh://host/local", "a"), connection.rpc.called) == (None, False)
    assert (reporter.ask("local://real", "a"), reporter.is_pedantic(connection)) == (None, False)
