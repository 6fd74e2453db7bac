"""Nested instances on fake nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import FluxInstance
from pytest_flux.faults import lose
from tests.embedded.broker.exec.fake_sites import WHERE, start, start_plain


@pytest.mark.slow
def test_batch_job_has_the_nodes_of_its_allocation(site: FluxInstance, tmp_path: Path) -> None:
    script = tmp_path / "job.sh"
    script.write_text(
        "#!/bin/sh\nflux resource list -s all -no '{nodelist} {ncores} {ngpus}'\nflux exec -r 1 hostname\n"
        f"flux run -N2 -g4 sh -c '{WHERE}' | sort\n"
    )
    command = f"flux batch -q gpu -N2 --requires=host:gpu[50-51] --output={tmp_path}/out {script}"
    job = site.job(site.run(command, check=True, text=True).stdout.strip())
    assert job.wait() == 0
    lines = (tmp_path / "out").read_text().splitlines()
    assert lines == ["gpu[50-51] 128 8", "gpu51", "0 gpu50 0 0,1,2,3", "1 gpu51 1 0,1,2,3"]
    # Without the mark in the path, a client would try to log in to the host in the URI.
    uri = job.wait_event("memo")["context"]["uri"]
    assert uri.startswith("ssh://gpu50/")
    assert "/flux-fake-" in uri


@pytest.mark.slow
def test_a_batch_script_submits_its_successor(tmp_path: Path) -> None:
    (tmp_path / "job.sh").write_text("#!/bin/sh\n[ $1 = 3 ] || flux --parent batch -N1 job.sh $(($1 + 1))\n")
    with start(tmp_path, clock="manual") as instance:
        instance.run("flux batch -N1 job.sh 1", cwd=tmp_path, check=True)
        assert [job.status for job in instance.wait_all()] == ["COMPLETED"] * 3


def test_a_nested_instance_selects_jobs_by_all_its_hosts(tmp_path):
    script = "flux run true && flux jobs -ano {nodelist} -i n[0-1999]"
    with start_plain(tmp_path, 2000) as instance:
        assert instance.run(["flux", "alloc", "-N2000", "sh", "-c", script], check=True).stdout == "n0\n"


AFTER_A_LOSS = """
flux exec -n -r $LAST sleep 1h; echo running $?
sleep 1h
flux exec -n -r $LAST true; echo new $?
flux exec -n -r 1 true; echo other $?
echo missing $(($LAST + 1 - $(flux resource list -s all -no {nnodes})))
flux run --requires=rank:$LAST true; echo required $?
"""


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "lost"), [(4, 2), (200, 2), (11_000, 5000)])
def test_a_nested_instance_loses_nodes(tmp_path, nodes, lost):
    with start_plain(tmp_path, nodes, scheduler="fluxion") as instance:
        instance.faults.add(lose(rank=f"{nodes - lost}-{nodes - 1}", at="10m", lasts="1m"))
        script = f"LAST={nodes - 1}{AFTER_A_LOSS}"
        instance.run(["flux", "batch", f"-N{nodes}", "--error=errors", "--wrap", script], cwd=tmp_path, check=True)
        (job,) = instance.wait_all()
        lines = job.output(text=True, files=True).stdout.splitlines()
        assert lines == ["running 68", "new 68", "other 0", f"missing {lost}", "required 1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "option", "values"),
    [
        (4, "--conf=tbon.topo=kary:2", "0-1 2 3 4"),
        (200, "--conf=tbon.topo=kary:2", "0-99 7 199 200"),
        (200, "--conf=tbon.topo=kary:0", "0 1 199 200"),
        (200, "--broker-opts=-Stbon.fanout=100", "0-1 2 199 200"),
        (200, "--broker-opts=-Sbroker.quorum=2", "0-6 2 199 2"),
    ],
)
def test_a_nested_instance_has_the_configured_tree(tmp_path, nodes, option, values):
    script = "echo broker.critical-ranks tbon.maxlevel tbon.descendants broker.quorum | xargs -n1 flux getattr"
    with start_plain(tmp_path, nodes) as instance:
        done = instance.run(["flux", "alloc", f"-N{nodes}", option, "sh", "-c", script], check=True)
        assert done.stdout.split() == values.split()


@pytest.mark.slow
@pytest.mark.parametrize("role", ["owner", "guest"])
@pytest.mark.parametrize("pedantic", [False, True])
def test_a_report_reaches_the_outermost_instance(pedantic, role):
    with pytest_flux.start(broker="embedded", pedantic=pedantic, role=role) as instance:
        done = instance.run("flux alloc -N1 flux alloc -N1 flux run -o pmi=pmix true", check=True)
        assert (done.stderr, instance.log.count("option pmi=pmix")) == ("", 1)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "count"), [("", 8), ("--broker-opts=-Sbroker.rc1_path=false", 0)])
def test_background_allocations_with_a_short_command(site, options, count):
    done = site.run(f"seq 8 | xargs -P8 -I@ flux alloc -q gpu -N1 --bg {options} true")
    assert len(done.stdout.split()) == count, done.stderr
