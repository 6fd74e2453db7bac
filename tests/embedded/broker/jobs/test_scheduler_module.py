"""The job manager and a scheduler that is a module: answers that come late, or make no sense (RFC 27)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pytest_flux.protocol.message import Message, encode_json
from tests.embedded.broker.jobs.played import PlayedInstance, jobspec, played_instance

SUCCESS, ANNOTATE, DENY, CANCEL = range(4)
R = {"version": 1, "execution": {"R_lite": [{"rank": "0", "children": {"core": "0"}}], "nodelist": ["node0"]}}


class Module:
    """A scheduler that answers what the test says, when the test says so."""

    def __init__(self, flux: PlayedInstance) -> None:
        self._flux = flux
        self._requests: dict[int, Message] = {}
        self.told: list[tuple[str, Any]] = []
        flux.broker.router.add_service("sched", self._receive)

    def _receive(self, message: Message) -> None:
        method, payload = (message.topic or "").partition(".")[2], message.json()
        if method == "alloc":
            self._requests[payload["id"]] = message
        self.told.append((method, payload["jobs"] if method == "prioritize" else payload["id"]))
        self._flux.broker.reactor.stop()

    def ready(self, **how: Any) -> None:
        self._flux.rpc("job-manager.sched-ready", {"mode": "unlimited", **how})

    def answer(self, job_id: int, kind: int, **more: object) -> None:
        payload = encode_json({"id": job_id, "type": kind, **more})
        self._flux.broker.router.respond(self._requests[job_id].copy().response(payload))

    def expect(self, *told: tuple[str, Any]) -> None:
        """Wait until it was told this, and nothing else since the last time."""
        self._flux.run_until(lambda: len(self.told) >= len(told))
        assert self.told == list(told)
        self.told.clear()


@pytest.fixture
def flux(tmp_path: Path) -> Iterator[PlayedInstance]:
    with played_instance(tmp_path) as flux:
        flux.rpc("module.remove", {"name": "sched-simple"})
        flux.manager.alloc.go_offline()
        yield flux


def _is_online(flux: PlayedInstance) -> bool:
    return bool(flux.rpc("job-manager.queue-status", {})["start"])


def test_a_late_allocation_is_given_back(flux: PlayedInstance) -> None:
    module = Module(flux)
    module.ready()
    job_id = flux.submit(jobspec())
    module.expect(("alloc", job_id))
    flux.rpc("job-manager.raise", {"id": job_id, "type": "cancel", "severity": 0})
    flux.wait_end(job_id)
    module.expect(("cancel", job_id))
    module.answer(job_id, SUCCESS, R=R)
    module.expect(("free", job_id))


def test_a_job_has_one_request_at_a_time(flux: PlayedInstance) -> None:
    module = Module(flux)
    module.ready()
    job_id = flux.submit(jobspec())
    module.expect(("alloc", job_id))
    flux.rpc("job-manager.urgency", {"id": job_id, "urgency": 20})
    module.expect(("prioritize", [[job_id, 20]]), ("cancel", job_id))
    module.answer(job_id, SUCCESS, R=R)
    module.expect(("free", job_id), ("alloc", job_id))
    module.answer(job_id, ANNOTATE, annotations={"sched": {"a": 1}})
    assert flux.job(job_id).annotations == {"sched": {"a": 1}}
    module.answer(job_id, CANCEL)
    module.expect(("alloc", job_id))
    assert flux.job(job_id).annotations is None
    module.answer(job_id, SUCCESS, R=R)
    flux.wait_end(job_id)
    module.expect(("free", job_id))
    assert "annotations" not in flux.events(job_id)


@pytest.mark.parametrize(
    "answer",
    [
        {"kind": 9},
        {"kind": SUCCESS},
        {"kind": SUCCESS, "R": {"version": 1}},
        {"kind": ANNOTATE, "annotations": 1},
    ],
    ids=str,
)
def test_a_scheduler_that_talks_nonsense_is_not_asked_again(flux: PlayedInstance, answer: dict[str, Any]) -> None:
    module = Module(flux)
    module.ready()
    job_id = flux.submit(jobspec())
    module.expect(("alloc", job_id))
    module.answer(job_id, **answer)
    assert not _is_online(flux)
    assert flux.rpc("job-manager.alloc-query")["queue_length"] == 1
    module.ready(mode="limited", limit=1)
    module.expect(("alloc", job_id))
    module.answer(job_id, DENY, note="no")
    flux.wait_end(job_id)
    assert flux.job(job_id).exception_note == "no"


def test_a_scheduler_that_cannot_be_reached(flux: PlayedInstance) -> None:
    job_ids = [flux.submit(jobspec()) for _ in range(3)]
    flux.rpc("job-manager.sched-ready", {"mode": "unlimited"})
    flux.run_until(lambda: not _is_online(flux))
    assert [job["id"] for job in flux.rpc("job-manager.list", {"max_entries": 0})["jobs"]] == job_ids
    module = Module(flux)
    module.ready()
    module.expect(*(("alloc", job_id) for job_id in job_ids))


@pytest.mark.parametrize("lite", [[], [{"rank": "", "children": {"core": "0"}}]], ids=["no entry", "no rank"])
def test_a_job_that_is_given_nothing_fails(flux: PlayedInstance, lite: list[dict[str, Any]]) -> None:
    flux.manager.start.use(flux.broker.subsystems.executor)
    module = Module(flux)
    module.ready()
    job_id = flux.submit(jobspec())
    module.expect(("alloc", job_id))
    module.answer(job_id, SUCCESS, R={"version": 1, "execution": {"R_lite": lite, "nodelist": []}})
    flux.wait_end(job_id)
    assert "R_lite has no ranks" in flux.job(job_id).exception_note
    module.expect(("free", job_id))
    assert [namespace.name for namespace in flux.broker.subsystems.kvs.namespaces()] == ["primary"]
