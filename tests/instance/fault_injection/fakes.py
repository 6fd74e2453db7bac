"""An instance, a journal and faults that need no broker."""

from __future__ import annotations

from dataclasses import dataclass
from unittest import mock

from pytest_flux.clock.clock import ClockError
from pytest_flux.instance.fault_injection.base import Lasting
from pytest_flux.instance.fault_injection.journal import Journal
from pytest_flux.instance.job_selector import FIRST_ID

RUNNING = ["submit", "validate", "depend", "priority", "alloc", "start"]


class Instance:
    """An instance without a clock, whose requests are recorded."""

    uri, is_running = "local:///missing", False

    def __init__(self):
        self.rpc = mock.Mock()
        self.lifecycle = mock.Mock(selection=None)

    @property
    def clock(self):
        raise ClockError


@dataclass(frozen=True, kw_only=True, repr=False)
class Harmless(Lasting):
    """A fault that only appears in the history."""

    def begin(self, flux):
        pass


def journal_of(*jobs, config=None, purged=0):
    """A journal, and its connection, after these jobs.

    A job is a list of events, or a response that contains such a list. An event is a name, or a name and a context.
    """
    answers = []
    for index, job in enumerate(jobs):
        answer = job if isinstance(job, dict) else {"events": job}
        pairs = [(event, {}) if isinstance(event, str) else event for event in answer["events"]]
        events = [{"name": name, "context": context, "timestamp": 1.0} for name, context in pairs]
        answers.append({**answer, "id": FIRST_ID + index, "events": events})
    client = mock.Mock()
    client.rpc.return_value.get.side_effect = [config or {}, *answers, {"id": -1}, *[{}] * 9]
    client.rpc.return_value.is_ready.return_value = False
    client.jobs.stats.return_value = {"inactive_purged": purged}
    return Journal(client, count_purged=True), client
