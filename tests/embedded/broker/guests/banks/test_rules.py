"""The rules of banks at their boundaries, and the text of `flux account`, without a broker."""

from __future__ import annotations

import json
import os
from collections import Counter
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.client.jobspec import from_command
from pytest_flux.embedded.broker.guests import account_text, accounting
from pytest_flux.embedded.broker.guests.bank_limits import Demand, Usage
from pytest_flux.embedded.broker.guests.banks import Banks
from pytest_flux.protocol import banks as tables
from pytest_flux.protocol.banks import UNLIMITED, Bank, BankError, BankQueue, decode_accounts
from pytest_flux.protocol.job_state import CLEANUP, DEPEND, INACTIVE, NEW, RUN, SCHED

RUNNING, IN_QUEUE, RESOURCES = "max-running-jobs-user-limit", "max-run-jobs-queue", "max-resources-user-limit"
BANK, QUEUE = "attributes.system.bank", "attributes.system.queue"


def make_job(jobid=1, *, nodes=None, cores=1, state=NEW, userid=None, dependencies=(), **system):
    jobspec = from_command(["true"], tasks=nodes or 1, cores_per_task=cores, nodes=nodes)
    jobspec["attributes"] = {"system": {"duration": 0, **system}}
    userid = os.getuid() if userid is None else userid
    fields = {"was_allocated": state == RUN, "counts_as_scheduled": state >= SCHED, "dependencies": dependencies}
    fields |= {"urgency": 16, "queue": system.get("queue")}
    return SimpleNamespace(id=jobid, userid=userid, jobspec=jobspec, state=state, **fields)


class Manager:
    """Stands in for the job manager. ``posted`` lists the events that the banks have posted."""

    def __init__(self, config, *jobs):
        self.active, self.posted = {job.id: job for job in jobs}, []
        self.banks = Banks(decode_accounts(config), self, self)

    def listen(self, listener):
        self.on_event = listener

    def listen_states(self, listener):
        self.on_state = listener

    def listen_delays(self, listener):
        """These jobs have no ``state-wait``."""

    def post(self, job, name, context):
        self.posted.append((job.id, name, *context.values()))

    def move(self, job, state):
        """Change the state of a job, and return the events that this causes."""
        before, job.state, self.posted, self.active[job.id] = job.state, state, [], job
        job.was_allocated |= state == RUN
        job.counts_as_scheduled |= state == SCHED
        self.on_state(job, before)
        return self.posted


def test_only_missing_defaults_are_added():
    manager = Manager({"banks": {"a": {}}})
    for system in {}, {"bank": "a"}, {"bank": "a", "project": "*"}:
        manager.banks.check_submission(make_job(**system))
    assert manager.posted == [(1, "jobspec-update", "a", "*"), (1, "jobspec-update", "*")]


@pytest.mark.parametrize(
    ("size", "words"),
    [
        ({"nodes": 3, "cores": 2}, None),
        ({"nodes": 2, "queue": "q"}, None),
        ({"nodes": 4}, "configured for association"),
        ({"cores": 7}, "configured for association"),
        ({"nodes": 3, "queue": "q"}, "configured for queue"),
    ],
)
def test_a_job_may_be_as_large_as_the_limit(size, words):
    config = {"banks": {"a": {"max_nodes": 3, "max_cores": 6}}, "bank-queues": {"q": {"max_nodes_per_assoc": 2}}}
    manager = Manager(config)
    if words is None:
        manager.banks.check_submission(make_job(**size))
        assert len(manager.posted) == 1
    else:
        with pytest.raises(FluxError, match=words):
            manager.banks.check_submission(make_job(**size))


def test_zero_does_not_limit_submissions_or_updates():
    job, manager = make_job(), Manager({"banks": {"a": {"max_active_jobs": 0, "max_running_jobs": 0}}})
    manager.banks.check_submission(job)
    manager.banks.check_update(job, {BANK: "a"}, job.jobspec)
    assert len(manager.posted) == 1


@pytest.mark.parametrize(("bank", "words"), [(7, "unable to unpack"), ("a", "already at max-run-jobs limit")])
def test_updates_that_are_rejected_unless_the_job_is_another_users(bank, words):
    job, manager = make_job(2), Manager({"banks": {"a": {"max_running_jobs": 1}}}, make_job(state=RUN))
    manager.banks.check_update(make_job(userid=os.getuid() + 1), {BANK: bank}, {})
    with pytest.raises(FluxError, match=words):
        manager.banks.check_update(job, {BANK: bank}, job.jobspec)


def test_only_queues_that_accounting_knows_are_restricted():
    config = {"banks": {"a": {"queues": ["mine"]}}, "bank-queues": {"mine": {}, "other": {}}}
    job = make_job(state=SCHED)
    banks = Manager(config, job).banks
    for queue in ("mine", "unknown"):
        banks.check_update(job, {QUEUE: queue}, make_job(queue=queue).jobspec)
    with pytest.raises(FluxError, match="queue not valid for user: other"):
        banks.check_update(job, {QUEUE: "other"}, job.jobspec)
    with pytest.raises(FluxError, match="valid queues for user: mine"):
        banks.check_submission(make_job(queue="other"))


def test_a_job_is_released_when_another_becomes_inactive():
    first, second = make_job(state=RUN), make_job(2)
    manager = Manager({"banks": {"a": {"max_running_jobs": 1}}}, first)
    assert (
        manager.move(make_job(3, userid=os.getuid() + 1), DEPEND) == manager.move(make_job(4, bank="x"), DEPEND) == []
    )
    assert manager.move(second, DEPEND) == [(2, "dependency-add", RUNNING)]
    assert manager.move(first, CLEANUP) == []
    assert manager.move(first, INACTIVE) == [(2, "dependency-remove", RUNNING)]
    assert manager.move(second, SCHED) == []


@pytest.mark.parametrize(("state", "is_released"), [(DEPEND, True), (CLEANUP, False)])
def test_a_restart_releases_held_jobs_that_have_room(state, is_released):
    manager = Manager({"banks": {"a": {}}}, make_job(state=state, dependencies=["after-ok", RUNNING]))
    assert manager.posted == [(1, "dependency-remove", RUNNING)] * is_released


def test_a_job_counts_for_its_new_bank_after_an_update():
    job = make_job(state=SCHED)
    manager = Manager({"banks": {"a": {"default": True}, "b": {"max_active_jobs": 1}}}, job)
    job.jobspec["attributes"]["system"]["bank"] = "b"
    manager.on_event(job, {"name": "memo"}, True)
    manager.on_event(make_job(2, bank="b"), {"name": "jobspec-update"}, True)
    manager.banks.check_submission(make_job(2, bank="b"))
    manager.on_event(job, {"name": "jobspec-update"}, True)
    with pytest.raises(FluxError, match="max active jobs"):
        manager.banks.check_submission(make_job(2, bank="b"))


def test_the_priority_is_rounded_and_its_fairshare_is_recorded():
    manager, job = Manager({"banks": {"a": {"fairshare": 0.123456}}}), make_job()
    job.queue, job.urgency = None, 16
    assert (manager.compute_priority(job), manager.posted) == (12346, [(1, "memo", 0.123456)])


def test_released_jobs_count_only_against_the_limits_on_running_jobs():
    usage, demand = (
        Usage(Bank("a", max_nodes=1, max_cores=1), {"q": BankQueue("q", max_running_jobs=2)}),
        Demand("q", 1, 1),
    )
    assert usage.exceeded(demand, Counter({None: 2, "q": 2})) == [IN_QUEUE]
    assert usage.exceeded(Demand("q", 2, 2)) == [RESOURCES]
    removed = []
    for jobid in range(3):
        usage.hold(jobid, demand, [IN_QUEUE])
    usage.release(lambda jobid, _: removed.append(jobid))
    assert removed == [0, 1]
    usage.forget(2)
    assert usage._held == usage._kinds == {}


def test_a_job_may_leave_while_others_are_released():
    usage, removed = Usage(Bank("a"), {}), []
    for jobid in range(3):
        usage.hold(jobid, Demand("", 1, 1), [RUNNING])
    usage.release(lambda jobid, _: (removed.append(jobid), usage.forget(1)))
    assert removed == [0, 2]


@pytest.mark.parametrize(
    ("row", "expected"),
    [
        ({"queues": "a,b", "projects": " "}, {"queues": ("a", "b"), "projects": ("*",)}),
        ({"projects": ["*", "x"], "default_project": "x"}, {"projects": ("*", "x")}),
        ({"fairshare": 0, "job_usage": 2}, {"fairshare": 0.0, "job_usage": 2.0}),
        ({"fairshare": 1, "shares": -5}, {"fairshare": 1.0, "shares": -5}),
        ({"max_nodes": 0, "max_cores": UNLIMITED}, {"max_nodes": 0, "max_cores": UNLIMITED}),
        ({"max_nodes": "unlimited", "active": False}, {"max_nodes": UNLIMITED, "active": 0}),
    ],
)
def test_values_at_the_limits(row, expected):
    assert decode_accounts({"banks": {"a": row}}).banks["a"]._asdict().items() >= expected.items()


@pytest.mark.parametrize(
    ("banks", "words"),
    [
        *(({name: {}}, "expected a name of 1 to 255") for name in ("", "a" * 256, "a\n")),
        *(({"a": {"active": value}}, "expected true or false") for value in (2, 1.0, "yes")),
        *(({"a": {"fairshare": value}}, "expected a number from 0 to 1") for value in (True, -0.1, 1.1, "1")),
        *(({"a": {"shares": value}}, "expected an integer") for value in (2**63, 1.0)),
        ({"a": {"job_usage": -1}}, "expected a number >= 0"),
        ({"a": {"default_bank": 1}}, "expected a name"),
        ({"a": {"max_nodes": UNLIMITED + 1}}, "expected an integer from 0"),
        ({"a": {"default": False}}, "no bank is the default"),
        ({"a": {"queues": ["x", "y", "z"]}}, "expected a list of 1 to 2 names"),
        ({"a": {}, "b": {}, "c": {}}, "3 entries exceed the limit"),
    ],
)
def test_values_past_the_limits(banks, words, monkeypatch):
    monkeypatch.setattr(tables, "MAX_BANKS", 2)
    assert decode_accounts({"banks": {"a": {"default": True, "queues": ["x", "y"]}, "b" * 255: {}}}).default == "a"
    with pytest.raises(BankError, match=words):
        decode_accounts({"banks": banks})


def test_accounting_is_assumed_to_know_all_queues_only_if_a_bank_names_some():
    def known(bank):
        return decode_accounts(
            {"banks": {"a": bank}, "queues": {"p": {}, "q": {}}, "bank-queues": {"p": {"priority": 2}}}
        )

    assert [[queue.priority for queue in known(bank).queues.values()] for bank in ({}, {"queues": "p"})] == [
        [2],
        [2, 0],
    ]


CONFIG = {"banks": {"b": {"default": True}, "a": {"active": False, "max_nodes": 4}}, "bank-queues": {"q": {}}}


def ask(name, config=CONFIG, **payload):
    service = accounting.AccountingService(mock.Mock(), mock.Mock(), config)
    payload = {"username": accounting._user_name(), "format": "", **payload}
    return service.answer(SimpleNamespace(topic=f"accounting.{name}", json=lambda: payload))[name]


def test_the_forms_of_an_answer():
    table = (
        "bank | active | max_nodes\n-----+--------+----------\na    | false  | 4        \nb    | true   | unlimited"
    )
    assert ask("view_user", parsable=True, fields="bank,active,max_nodes") == table
    assert ask("view_user", list_banks=True) == "a\nb\n"
    assert ask("view_user", list_banks=True, format="<{bank:>4}|{queues}>") == "<bank|queues>\n<   a|q>\n<   b|q>"
    assert json.loads(ask("list_queues", json=True, fields="queue")) == [{"queue": "q"}]
    assert json.loads(ask("view_queue", queue="q"))[0]["max_running_jobs"] == "unlimited"


@pytest.mark.parametrize(
    ("name", "payload", "words"),
    [
        ("view_user", {"job_usage": True, "fields": "bank"}, "cannot be combined"),
        ("view_user", {"fields": "bank,colour"}, "invalid fields: colour"),
        ("view_user", {"fields": "bank," * 999 + "bank"}, "fields: 1000 exceeds"),
        ("view_user", {"format": None}, "AttributeError"),
        ("view_user", {"format": "{bank:{shares}}"}, "Invalid column name"),
        ("view_user", {"format": "{bank:31}"}, "width of field bank"),
        ("view_user", {"format": "{bank:30}" * 2}, "characters of output"),
        ("view_queue", {"queue": "x"}, "queue x not found"),
        ("list_queues", {"config": {"banks": {"a": {}}}}, "no results"),
    ],
)
def test_queries_that_fail(name, payload, words, monkeypatch):
    monkeypatch.setattr(account_text, "MAX_FIELD_WIDTH", 30)
    monkeypatch.setattr(account_text, "MAX_TEMPLATE", 100)
    with pytest.raises(FluxError, match=words):
        ask(name, **payload)
