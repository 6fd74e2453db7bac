"""Answers of older releases of flux-core."""

from __future__ import annotations

import errno

import pytest

from pytest_flux.client import Flux
from pytest_flux.protocol.errors import FluxError
from tests.client.scripted_broker import ScriptedBroker


def test_job_list_accepts_a_single_response_without_end_of_stream(flux: Flux, broker: ScriptedBroker) -> None:
    """flux-core 0.81 answers the streaming request with one response and never ends the stream."""
    flux.timeout = 20.0
    broker.on("job-list.list", {"jobs": [{"id": 1}, {"id": 2}]})
    assert [job["id"] for job in flux.jobs.list()] == [1, 2]


def test_publish_falls_back_to_overlay_publish_on_enosys(flux: Flux, broker: ScriptedBroker) -> None:
    """flux-core 0.79 to 0.81 have ``overlay.publish`` instead of ``event.publish``. Its errors reach the caller."""
    broker.on("event.publish", errnum=errno.ENOSYS)
    broker.on("overlay.publish", {"seq": 7})
    assert flux.publish("a.b") == 7
    broker.on("overlay.publish", errnum=errno.EPERM)
    with pytest.raises(FluxError) as refused:
        flux.publish("a.b")
    assert refused.value.errnum == errno.EPERM
    broker.on("overlay.publish", errnum=errno.ENOSYS)
    with pytest.raises(FluxError) as missing:
        flux.publish("a.b")
    assert missing.value.errnum == errno.ENOSYS
