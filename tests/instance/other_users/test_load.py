"""Planning and submitting a background load, without a broker."""

from __future__ import annotations

import errno
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.instance.other_users import users
from pytest_flux.instance.other_users.load import LoadPlanner, PlannedJob, read_policy, time_limit_for
from pytest_flux.protocol.resource_set import Node, ResourceSet
from pytest_flux.protocol.simulated_users import MAX_USERS, SIMULATED_USERIDS


def nodes(count, cores=0b1111, gpus=0b11):
    return ResourceSet(
        {rank: Node(f"n{rank}", cores, gpus) for rank in range(count)}, properties={"x": frozenset({0})}
    )


def policy(count, **sizes):
    """The policy of a queue of ``count`` nodes, with limits such as ``min_nnodes=2``."""
    limits = {bound: {key[4:]: size for key, size in sizes.items() if key[:3] == bound} for bound in ("min", "max")}
    return read_policy({"policy": {"limits": {"job-size": limits}}}, None, nodes(count))


def occupy(*queues, free=None, busy=()):
    resources = SimpleNamespace(free=free or queues[0].nodes, allocated=busy)
    return [job.keywords for job in LoadPlanner(0, 1, (60, 60)).occupy(list(queues), resources)]


def test_a_virtual_queue_has_the_nodes_and_limits_of_its_parent():
    queues = {"p": {"requires": ["^x"], "policy": {"limits": {"duration": "1h"}}}, "v": {"parent": "p"}}
    config = {"queues": {**queues, "x": {"requires": ["x"]}}}
    found = [read_policy(config, name, nodes(3)) for name in "vx"]
    assert [(list(each.nodes), each.longest) for each in found] == [([1, 2], 3600), ([0], float("inf"))]
    assert [time_limit_for(config, "v", runtime) for runtime in (100, 3590, 4000)] == [160, 3600, 4000]


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [
        ({"max_nnodes": 0}, (1, 8)),
        ({"max_nnodes": -1}, (1, 8)),
        ({"min_ncores": 9}, (3, 8)),
        ({"min_ngpus": 3, "max_ncores": 5}, (2, 5)),
    ],
)
def test_limits_on_cores_and_gpus_limit_the_nodes(sizes, expected):
    assert (policy(8, **sizes).smallest, policy(8, **sizes).largest) == expected


@pytest.mark.parametrize(
    ("count", "sizes", "expected"),
    [
        (4, {"min_nnodes": 2}, [2, 2]),
        (5, {"min_nnodes": 2, "max_nnodes": 3}, [2, 3]),
        (5, {"min_nnodes": 3, "max_nnodes": 4}, [3]),
    ],
)
def test_the_last_job_takes_the_nodes_that_would_be_left_over(count, sizes, expected):
    assert [job["nodes"] for job in occupy(policy(count, **sizes))] == expected


def test_a_job_leaves_enough_nodes_for_the_next(monkeypatch):
    monkeypatch.setattr(LoadPlanner, "_draw_size", lambda *_: 6)
    assert [job["nodes"] for job in occupy(policy(7, min_nnodes=2, max_nnodes=6))] == [5, 2]


def test_queues_that_share_nodes_fill_them_once():
    assert len(occupy(policy(2, min_nnodes=3), policy(2), policy(2))) == 2


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [({"max_ncores": 2}, [2, 1]), ({"max_ncores": 1, "min_ngpus": 1}, [1, 1]), ({"min_ncores": 5}, [])],
)
def test_the_free_cores_of_a_busy_node(sizes, expected):
    jobs = occupy(policy(1, **sizes), free=nodes(1, cores=0b111), busy={0})
    assert [job["cores_per_task"] for job in jobs] == expected


def test_jobs_have_every_size_up_to_a_quarter_of_their_queue():
    assert {job.keywords["nodes"] for job in LoadPlanner(0, 1, (60, 60)).wait([policy(12)], 50)} == {1, 2, 3}


@pytest.fixture
def flux():
    """A connection that answers every request with ``flux.answer``."""
    flux = mock.MagicMock(answer={})
    flux.rpc.side_effect = lambda *_, **__: SimpleNamespace(get=lambda: flux.answer)
    flux.__enter__.return_value = flux
    return flux


def others(flux, *, is_embedded=True):
    return users.OtherUsers(lambda: flux, int, is_embedded=is_embedded)


def test_submissions_are_sent_in_windows_and_as_their_users(flux, monkeypatch):
    monkeypatch.setattr(users, "connect", lambda *_: flux)
    monkeypatch.setattr(users, "_WINDOW", 2)
    flux.answer = {"id": 1}
    jobs = [PlannedJob(user, 60, {}) for user in (1, 2, MAX_USERS)]
    assert [flux.rpc.call_count for _ in others(flux)._submit_all(jobs)] == [2, 3, 3]
    assert [call.args[0] for call in flux.act_as.mock_calls] == [*SIMULATED_USERIDS[:2], SIMULATED_USERIDS[-1]]


def test_real_brokers_must_allow_the_mock_jobs_of_guests(flux):
    with pytest.raises(RuntimeError, match="allow-guests"):
        others(flux, is_embedded=False).submit("1h", time_limit="2h")


@pytest.mark.parametrize(("runtime", "time_limit"), [(0, None), (100, 160)])
def test_the_default_time_limit(flux, runtime, time_limit):
    with mock.patch.object(users.OtherUsers, "_submit_all", return_value=[1]) as submit:
        others(flux).submit(runtime, user=MAX_USERS)
    [job] = submit.call_args.args[0]
    assert (job.runtime, job.keywords.get("time_limit")) == (runtime, time_limit)


def test_cancel_all_ignores_jobs_that_have_finished_and_waits_for_the_last(flux):
    flux.answer = {"jobs": [{"id": jobid, "userid": SIMULATED_USERIDS[0] if jobid < 3 else 0} for jobid in (1, 2, 3)]}
    flux.jobs.begin_raise.return_value.get.side_effect = [FluxError(errno.ENOENT), {}, FluxError(errno.EPERM)]
    others(flux).cancel_all()
    assert [call.args[0] for call in flux.jobs.result.mock_calls] == [2]
    with pytest.raises(FluxError):
        others(flux).cancel_all()


@pytest.mark.parametrize("keywords", [{"runtime": 0}, {"runtime": (1, 2, 3)}, {"waiting": -1}], ids=str)
def test_invalid_keywords_of_fill(flux, keywords):
    with pytest.raises(ValueError, match=r"^other_users\.fill\(\w+="):
        others(flux).fill(**keywords)


def test_fill_needs_a_queue_with_enough_nodes(flux, monkeypatch):
    monkeypatch.setattr(users, "Resources", lambda _: SimpleNamespace(list=lambda: SimpleNamespace(up=nodes(0))))
    with pytest.raises(ValueError, match="no queue that accepts jobs has nodes that are up"):
        others(flux).fill()
