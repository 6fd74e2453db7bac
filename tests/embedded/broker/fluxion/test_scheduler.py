"""The scheduler's logic, without a broker."""

import errno
from types import SimpleNamespace

import pytest

from pytest_flux.client.jobspec import from_command
from pytest_flux.embedded.broker.fluxion.options import match_policy, queue_policies
from pytest_flux.embedded.broker.fluxion.planner import END_OF_TIME
from pytest_flux.embedded.broker.fluxion.scheduler import FluxionScheduler
from pytest_flux.embedded.broker.fluxion.timeline import Timeline
from pytest_flux.embedded.broker.jobs.resource_pool import ResourcePool
from pytest_flux.environment import site_environ
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.resource_set import resources_from_config

START = 1000
UNSATISFIABLE = 'alloc denied due to type="unsatisfiable"'
A = {"properties": ["a"]}


class Site:
    """A scheduler with nodes n0, n1, ... of four cores. Each method ends with a pass."""

    def __init__(self, nodes=2, policy="lonode", queue_policy="easy", queues=None, **options):
        entries = [{"hosts": f"n[0-{nodes - 1}]", "cores": "0-3", "properties": ["a"]}]
        self.now, self.count = START, 0
        self.pool = ResourcePool(resources_from_config(entries))
        options = {"queue-policy": queue_policy, **{key.replace("_", "-"): text for key, text in options.items()}}
        self.scheduler = FluxionScheduler(
            match_policy({"policy": policy}),
            queue_policies(options, {"queues": queues}, pytest.fail),
            SimpleNamespace(time=lambda: self.now),
            lambda job, given: vars(job).update(given=given, on=given.resources.summary(), R=given.encode()),
            lambda job, note: vars(job).update(note=note),
            lambda job, annotations: vars(job).update(estimate=annotations["sched"]["t_estimate"]),
        )
        self.scheduler.go_online(self.pool)

    def submit(
        self, duration=100, constraints=None, priority=16, queue=None, schedule=True, recovered=False, **shape
    ):
        jobspec = from_command(["true"], **{"tasks": shape.get("nodes", 1), **shape})
        jobspec["attributes"]["system"] |= {"duration": duration, "constraints": constraints or {}}
        self.count += 1
        job = SimpleNamespace(id=self.count, priority=priority, queue=queue, jobspec=jobspec)
        vars(job).update(on=None, note=None, estimate=None, R=None, is_recovered=recovered)
        self.scheduler.add(job)
        if schedule:
            self.scheduler.schedule()
        return job

    def whole(self, nodes, duration=100, **settings):
        return self.submit(duration, nodes=nodes, exclusive=True, **settings)

    def finish(self, job):
        self.scheduler.free(job)
        self.scheduler.schedule()

    def change(self, method, *ranks):
        getattr(self.pool, method)(ranks)
        self.scheduler.schedule()


@pytest.mark.parametrize("late", [0, 50])
def test_overdue_job_keeps_its_cores(late):
    site = Site()
    overdue = site.submit(tasks=3)
    site.now += 100 + late
    assert site.submit(tasks=2).on == "rank0/core3 rank1/core0"
    waiting = site.submit(tasks=4)
    assert (waiting.on, waiting.estimate) == (None, site.now + 1)
    site.finish(overdue)
    assert (waiting.on, waiting.given.selection) == ("rank0/core[0-2] rank1/core1", "reserved")


@pytest.mark.parametrize("shape", [{"nodes": 1, "exclusive": True}, {"tasks": 1}])
@pytest.mark.parametrize("wide", [{"nodes": 2, "exclusive": True}, {"tasks": 8}])
@pytest.mark.parametrize(("duration", "starts"), [(100, True), (100.5, False), (0, False)])
def test_backfill_ends_by_the_reservation(shape, wide, duration, starts):
    site = Site()
    site.whole(1)
    assert site.submit(**wide).estimate == START + 100
    job = site.submit(duration, **shape)
    assert (job.on and job.given.selection) == ("backfill" if starts else None)


def test_backfill_beside_a_reservation_on_the_same_node():
    site = Site(1)
    site.submit(tasks=2)
    assert site.submit(tasks=3).estimate == START + 100
    assert [site.submit(500).on for _ in range(2)] == ["rank0/core3", None]


def test_reservation_waits_for_enough_jobs_to_finish():
    site = Site(3)
    for duration in (300, 100, 200):
        site.whole(1, duration)
    assert site.whole(2).estimate == START + 200


@pytest.mark.parametrize(
    ("settings", "estimates"),
    [
        ({"queue_policy": "fcfs"}, [None, None, None]),
        ({"queue_policy": "easy"}, [1100, None, None]),
        ({"queue_policy": "hybrid", "policy_params": "reservation-depth=2"}, [1100, 1200, None]),
        ({"queue_policy": "conservative"}, [1100, 1200, 1300]),
        ({"queue_policy": "conservative", "queue_params": "queue-depth=2"}, [1100, 1200, None]),
    ],
)
def test_number_of_reservations(settings, estimates):
    site = Site(**settings)
    site.whole(2)
    assert [job.estimate for job in [site.whole(2) for _ in range(3)]] == estimates


def test_urgent_job_takes_over_the_reservation_until_it_is_removed():
    site = Site()
    site.whole(2)
    first, urgent = site.whole(2), site.whole(2, priority=20)
    assert (first.estimate, urgent.estimate) == (None, 1100)
    assert (list(site.scheduler), len(site.scheduler), site.scheduler.pending) == ([urgent, first], 2, 2)
    site.scheduler.remove(urgent)
    site.scheduler.schedule()
    assert first.estimate == 1100


def test_jobs_beyond_the_depth_start_in_the_same_round():
    site = Site(queue_params="queue-depth=2")
    jobs = [site.submit(schedule=False) for _ in range(5)]
    site.scheduler.schedule()
    assert all(job.on for job in jobs)


def test_job_that_waits_for_one_without_a_limit_delays_nobody():
    site = Site(queue_params="queue-depth=1")
    endless, wide = site.whole(1, 0), site.whole(2)
    assert (endless.given.resources.expiration, wide.estimate) == (END_OF_TIME, None)
    small = site.whole(1)
    assert small.given.selection == "immediate"
    site.finish(endless)
    assert wide.estimate == 1100


def test_quick_check_discounts_nodes_that_are_taken_for_good():
    site = Site(queue_policy="fcfs")
    endless = site.whole(1, 0)
    assert site.whole(2, constraints=A).note == UNSATISFIABLE
    unconstrained = site.whole(2)
    assert unconstrained.note is None
    site.scheduler.remove(unconstrained)
    site.finish(endless)
    site.submit(0)
    assert site.whole(2, constraints=A).note is None


@pytest.mark.parametrize(("queue_policy", "note"), [("fcfs", UNSATISFIABLE), ("easy", None)])
def test_drained_node(queue_policy, note):
    site = Site(queue_policy=queue_policy)
    site.change("mark_down", 0)
    wide = site.whole(2)
    named = site.whole(1, constraints={"ranks": ["0"]})
    assert (wide.note, named.note, named.on) == (note, None, None)
    site.change("mark_up", 0)
    assert (named if note else wide).on


def test_lost_node_of_a_running_job():
    site = Site(3)
    running, waiting = site.whole(2), site.whole(3)
    site.change("shrink", 0)
    assert (waiting.on, site.whole(1).on, site.whole(1).on) == (None, "rank2/core[0-3]", None)
    site.finish(running)
    assert site.pool.allocated().ranks == "1-2"


def test_drained_node_stays_unused_when_another_is_lost():
    site = Site(3)
    site.change("mark_down", 0)
    site.pool.shrink([2])
    assert site.submit().on == "rank1/core0"


def test_partial_release():
    site = Site()
    running, waiting = site.whole(2), [site.whole(1), site.whole(1)]
    site.scheduler.release(running, running.given.resources.select([1]), final=False)
    site.scheduler.schedule()
    assert [job.on for job in waiting] == ["rank1/core[0-3]", None]
    assert running.id in site.scheduler.queues["default"].running
    site.finish(running)
    assert waiting[1].on == "rank0/core[0-3]"
    assert running.id not in site.scheduler.queues["default"].running


def test_expiration_of_the_instance():
    site = Site()
    site.pool.resources.starttime, site.pool.resources.expiration = 900, 1200
    assert site.submit(301).note == 'alloc denied due to type="match error"'
    assert [site.submit(limit).given.resources.expiration for limit in (300, 0, 50)] == [1200, 1200, 1050]
    assert site.whole(2).estimate is None
    site.now = 1200
    assert site.submit(1).on is None


def test_restored_job_keeps_its_resources_and_its_end():
    running, site = Site().whole(1, 70), Site()
    site.count = running.id
    site.scheduler.restore(running)
    assert site.whole(2).estimate == 1070
    with pytest.raises(ProtocolError, match=r"ranks not in resource pool: \[2\]"):
        site.scheduler.restore(Site(3).whole(3))


def test_nothing_starts_while_offline():
    site = Site()
    running = site.whole(2)
    site.scheduler.go_offline()
    waiting = site.whole(1)
    site.finish(running)
    assert (site.scheduler.is_online, site.scheduler.pool, waiting.on) == (False, None, None)


def test_queues_are_independent():
    site = Site(queue_policy="fcfs", queues={"x": {}, "y": {}})
    site.whole(1, queue="x"), site.whole(2, queue="x")
    assert [bool(site.submit(queue=name).on) for name in "xy"] == [False, True]
    assert site.submit(queue="z").note == "queue (z) doesn't exist"


def test_feasibility_ignores_jobs_and_drained_nodes():
    site = Site()
    site.whole(1)
    site.change("mark_down", 1)
    site.scheduler.check(from_command(["true"], tasks=8))
    for shape in ({"tasks": 9}, {"tasks": 3, "nodes": 3}, {"gpus_per_task": 1}, {"tasks": 3, "cores_per_task": 3}):
        with pytest.raises(FluxError, match="Unsatisfiable request") as raised:
            site.scheduler.check(from_command(["true"], **shape))
        assert raised.value.errnum == errno.ENODEV


@pytest.mark.parametrize(
    ("constraints", "note"),
    [
        ({"ranks": ["0"], **A}, "constraint map may not contain > 1 operation"),
        ({"not": [{"or": [{"ranks": ["0"], **A}]}]}, "constraint map may not contain > 1 operation"),
        ({"properties": ["^^a"]}, "^^a is invalid"),
        ({"properties": ["n0"]}, UNSATISFIABLE),
        ({"or": []}, UNSATISFIABLE),
        ({"properties": ["^b"]}, None),
    ],
)
def test_constraints_that_only_fluxion_rejects(constraints, note):
    assert Site().submit(constraints=constraints).note == note


@pytest.mark.parametrize(
    ("change", "error", "text"),
    [
        (lambda spec: spec["attributes"].update(mine={}), ProtocolError, 'Unknown key in "attributes"'),
        (lambda spec: spec["resources"][0]["with"].append({"type": "ram"}), ProtocolError, "type known to fluxion"),
        (lambda spec: spec["resources"][0]["with"].append({"type": "ssd"}), FluxError, "Unsatisfiable request"),
    ],
)
def test_jobspecs_that_fluxion_rejects(change, error, text):
    jobspec = from_command(["true"])
    change(jobspec)
    with pytest.raises(error, match=text):
        Site().scheduler.check(jobspec)


def test_r_lite_is_sorted_by_children_and_nodelist_by_rank():
    execution = Site(policy="first").submit(tasks=5).R["execution"]
    assert [(entry["rank"], entry["children"]["core"]) for entry in execution["R_lite"]] == [("1", "0-3"), ("0", "3")]
    assert execution["nodelist"] == ["n[0-1]"]


@pytest.mark.parametrize("policy", ["first", "firstnodex", "lonode", "lonodex", "hinodex"])
def test_a_job_visits_as_many_nodes_on_a_large_site(policy, monkeypatch):
    visits, free = [], Timeline.free
    monkeypatch.setattr(Timeline, "free", lambda self, *arguments: visits.append(1) or free(self, *arguments))

    def count(nodes):
        site = Site(nodes, policy)
        site.whole(nodes - 12, 500)
        visits.clear()
        for shape in ({"tasks": 1}, {"nodes": 3}, {"tasks": 9}, {"nodes": 12, "exclusive": True}, {"tasks": 60}):
            site.submit(constraints=A, **shape)
        site = Site(nodes, policy)
        site.submit(tasks=5), site.whole(3)
        return len(visits)

    assert count(1000) == count(30)


@pytest.mark.parametrize("queue_policy", ["fcfs", "easy", "hybrid", "conservative"])
def test_recovered_jobs_wait_for_nodes_that_are_down(queue_policy):
    site = Site(queue_policy=queue_policy)
    site.change("mark_down", 0, 1)
    jobs = [site.whole(2, recovered=True), site.submit(constraints=A, nodes=1, recovered=True)]
    assert [(job.on, job.note) for job in jobs] == [(None, None)] * 2
    assert list(site.scheduler) == jobs


def test_fcfs_judges_new_jobs_behind_recovered_ones():
    site = Site(queue_policy="fcfs")
    site.change("mark_down", 0, 1)
    assert site.whole(3, recovered=True).note == UNSATISFIABLE
    waiting = [site.whole(1, recovered=True), site.submit(tasks=999, recovered=True)]
    assert [site.whole(1).note, site.submit(tasks=999).note] == [UNSATISFIABLE] * 2
    assert list(site.scheduler) == waiting


@pytest.mark.parametrize(("version", "starts"), [("", True), ("0.91.0", False)])
def test_a_job_that_another_queue_has_blocked_starts_when_the_nodes_are_free(monkeypatch, version, starts):
    monkeypatch.setenv(site_environ.VERSION, version)
    site = Site(queues={"a": {}, "b": {}})
    endless, blocked = site.whole(2, duration=0, queue="a"), site.whole(1, queue="b")
    assert blocked.on is None
    site.finish(endless)
    assert (blocked.on is not None) == starts


def test_the_jobs_of_a_virtual_queue_wait_in_its_parent():
    queues = {"a": {}, "b": {"parent": "a"}}
    site = Site(queue_policy="fcfs", queues=queues)
    running, head, behind = site.whole(1, queue="b"), site.whole(2, queue="a"), site.whole(1, queue="b")
    assert (list(site.scheduler.queues), head.on, behind.on) == (["a"], None, None)
    site.finish(running)
    site.finish(head)
    assert behind.on is not None
    with pytest.raises(ProtocolError, match=r"Unknown queue \(b\)"):
        Site(queues=queues, queue_policy_per_queue="b:easy")
