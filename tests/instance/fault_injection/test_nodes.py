"""Faults and ``drain()`` select nodes by rank, host, queue or job."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.faults import bad_day, drain, lose

SITE = """
[[resource.config]]
hosts = "login,cpu[1-4],gpu[1-2]"
cores = "0-1"
[[resource.config]]
hosts = "gpu[1-2]"
properties = ["gpu"]
[[resource.config]]
hosts = "login,cpu[1-4]"
properties = ["cpu"]
[resource]
exclude = "login"
[queues.cpu]
requires = ["cpu"]
[queues.gpu]
requires = ["gpu"]
[policy.jobspec.defaults.system]
queue = "cpu"
"""


@pytest.fixture
def site(tmp_path):
    (tmp_path / "site.toml").write_text(SITE)
    with pytest_flux.start(broker="embedded", clock="manual", cluster=tmp_path / "site.toml") as flux:
        yield flux


@pytest.mark.parametrize(
    ("which", "ranks"),
    [
        ({"rank": "1-2"}, "1-2"),
        ({"rank": range(2, 4)}, "2-3"),
        ({"rank": "gpu1"}, "5"),
        ({"host": "gpu2"}, "6"),
        ({"host": "cpu[2-3],gpu1"}, "2-3,5"),
        ({"host": ["gpu1", "cpu1"]}, "1,5"),
        ({"queue": "gpu"}, "5-6"),
        ({"queue": "cpu"}, "1-4"),
        ({"job": 1}, "3"),
        ({"job": "solver", "node": 0}, "1"),
    ],
    ids=repr,
)
def test_ways_to_select_nodes(site, which, ranks):
    site.submit_mock("9h", nodes=3, name="solver").wait("RUN")
    keywords = {"nodes" if name in ("rank", "host") else name: value for name, value in which.items()}
    site.drain(**keywords)
    assert list(site.resources["drain"]) == [ranks]
    site.undrain(**keywords)
    assert not site.resources["drain"]
    faults = drain(**which), lose(**which)
    assert eval(repr(faults)) == faults
    site.faults.add(*faults)
    assert (list(site.resources["drain"]), site.resources["offline"]) == ([ranks], ranks)
    site.clock.advance("1h")
    assert (site.resources["drain"], site.resources["offline"]) == ({}, "")


def test_the_node_of_a_job_is_chosen_when_the_job_runs(site):
    site.faults.add(lose(job=2))
    first, second = (site.submit_mock("1h", nodes=2, exclusive=True, queue="gpu") for _ in range(2))
    site.clock.advance("3h")
    assert (first.status, second.status) == ("COMPLETED", "FAILED")
    assert [what for _, what in site.faults.history] == ["lose(job=2) begins on gpu2", "lose(job=2) ends on gpu2"]


def test_no_job_starts_on_nodes_that_are_lost_together(site):
    jobs = [site.submit_mock("2h", nodes=1, exclusive=True, queue="gpu") for _ in range(4)]
    site.faults.add(lose(queue="gpu", at="1m"))
    site.clock.advance("1d")
    assert [job.status for job in jobs] == ["FAILED", "FAILED", "COMPLETED", "COMPLETED"]


def test_a_node_recovers_with_its_last_fault(site):
    for kind in (drain, lose):
        site.faults.add(kind(host="cpu[1-2]", lasts="1h"), kind(rank="2-3", lasts="2h"))
    site.clock.advance("1h")
    assert (list(site.resources["drain"]), site.resources["offline"]) == (["2-3"], "2-3")


@pytest.mark.parametrize("kind", [drain, lose])
def test_nodes_that_do_not_exist(site, kind):
    for which, text in [
        ({"rank": 7}, "no rank 7; valid ranks: 0-6"),
        ({"rank": "0-2000000000"}, "no rank 7"),
        ({"host": "gpu[2-3]"}, r"no host 'gpu3'; valid hosts: login,cpu\[1-4\]"),
        ({"host": "gpu["}, "invalid hostlist"),
        ({"host": 1}, "no host '1'"),
        ({"queue": "gpus"}, "no such queue: did you mean 'gpu'"),
    ]:
        with pytest.raises(ValueError, match=rf"^{kind.__name__}\(.*{text}"):
            site.faults.add(drain(rank=1), kind(**which, at="1h"))
    assert site.faults.history == []


@pytest.mark.parametrize(
    "which",
    [
        *({}, {"rank": -1}, {"rank": True}, {"rank": 1.0}, {"host": []}, {"queue": 1}, {"job": 0}),
        *({"rank": 1, "host": "a"}, {"rank": 1, "node": 0}, {"job": 1, "node": "a"}),
    ],
    ids=repr,
)
def test_selections_that_can_never_match(which):
    with pytest.raises((TypeError, ValueError), match=r"^lose\("):
        lose(**which)


def test_drain_explains_a_job_without_that_node(site):
    job = site.submit_mock("1h", urgency=0)
    with pytest.raises(ValueError, match="the job has no nodes"):
        site.drain(job=job)
    site.submit_mock("1h", nodes=2).wait("RUN")
    with pytest.raises(ValueError, match=r"drain\(job=2, node=2\): node=2 is out of range: the job has 2"):
        site.drain(job=2, node=2)
    with pytest.raises(ValueError, match="no such job among the 2"):
        site.drain(job="other")
    with pytest.raises(TypeError, match="expected either"):
        site.drain(1, queue="gpu")


def test_brokers_by_host():
    settings = {"hosts": "n[0-2]", "attrs": {"tbon.topo": "kary:0"}, "exit_timeout": 600}
    with pytest_flux.start(3, broker="embedded", **settings) as flux:
        with pytest.raises(ValueError, match="no rank 3"):
            flux.faults.add(lose(rank=3, at="1h"))
        with pytest.raises(ValueError, match="whole instance would exit"):
            flux.faults.add(lose(host="n[0-1]"))
        flux.faults.add(lose(host="n2", lasts=None))
        assert [broker.is_running for broker in flux.brokers] == [True, True, False]


def test_a_fault_that_add_has_rejected_is_not_missed():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        job = flux.submit_mock("1h")
        job.wait_event("start")
        with pytest.raises(ValueError, match="this selects rank 0"):
            flux.faults.add(lose(job=job))
        assert flux.faults.missed == []


@pytest.mark.slow
def test_a_job_on_the_broker_of_rank_0():
    with (
        pytest.raises(ValueError, match=r"lose\(job=1\): this selects rank 0"),
        bad_day(lose(job=1), size=2).instance() as flux,
    ):
        flux.submit_mock("1h").wait()
