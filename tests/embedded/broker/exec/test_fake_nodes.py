"""Real tasks, nested instances, prologs and faults on fake nodes."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

import pytest_flux
from pytest_flux import FluxError, FluxInstance, InstanceError
from pytest_flux.faults import lose
from pytest_flux.system import fake_node
from tests.launcher.test_cluster import SITE
from tests.leaks import wait_for_end

WHERE = "echo $FLUX_TASK_RANK $(hostname) $(flux getattr rank) $CUDA_VISIBLE_DEVICES"


def start(tmp_path: Path, **settings: Any) -> FluxInstance:
    (tmp_path / "site.toml").write_text(SITE)
    return pytest_flux.start(broker="embedded", cluster=tmp_path / "site.toml", **settings)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[FluxInstance]:
    with start(tmp_path) as instance:
        yield instance


@pytest.mark.slow
def test_tasks_know_their_node_and_gpus(site: FluxInstance) -> None:
    options = {"gpu-affinity": "per-task"}
    how = {"nodes": 2, "num_tasks": 4, "gpus_per_task": 2, "requires": "host:gpu[7,100]", "shell_options": options}
    output = site.submit(WHERE, queue="gpu", **how).output(text=True)
    assert sorted(output.stdout.splitlines()) == [
        "0 gpu7 8 0,1",
        "1 gpu7 8 2,3",
        "2 gpu100 101 0,1",
        "3 gpu100 101 2,3",
    ]
    assert output.stderr == ""


@pytest.mark.slow
def test_input_and_pmi_reach_all_nodes(site: FluxInstance) -> None:
    done = site.run("flux run -q gpu -N3 sh -c 'cat; flux pmi barrier >/dev/null'", input="hi\n", text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "hi\n" * 3, "")


@pytest.mark.parametrize("size", [1, 2])
def test_signals_reach_all_nodes(tmp_path: Path, size: int) -> None:
    with pytest_flux.start(size=size, broker="embedded", conf={"fake-resources": {"nnodes": 3}}) as instance:
        job = instance.submit(["sleep", "1000"], nodes=3, shell_options={"exit-timeout": "none"})
        instance.client.jobs.wait_event(job, "shell.start", "guest.exec.eventlog")
        job.kill(10)
        assert job.wait() == 128 + 10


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
    # A client would try to log in to the host in the URI.
    assert job.wait_event("memo")["context"]["uri"].startswith(f"ssh://{os.uname().nodename}/")


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("flux run -N11 -n1025 true", "at most 1024 real tasks at a time, but this job needs 1025"),
        ("flux run -N100 -n200 flux broker true", "at most 128 brokers of nested instances"),
        ("flux run -N200 --tasks-per-node=20000 true", "4000000 exceeds the limit of 2097152"),
        ("flux alloc -N200 flux alloc -N200 flux run -n1025 true", "at most 1024 real tasks"),
    ],
)
@pytest.mark.slow
def test_a_limit_fails_the_job_and_is_reported(command: str, reason: str) -> None:
    instance = pytest_flux.start(broker="embedded", conf={"fake-resources": {"nnodes": 200, "cores-per-node": 96}})
    done = instance.run(command)
    with pytest.raises(InstanceError, match=f"a limit of pytest-flux, not of Flux, ended job .*{reason}"):
        instance.stop()
    assert done.returncode == 1
    assert reason in done.stderr


@pytest.mark.parametrize("arguments", ["other", "-F file", "-b", "-s other", "-i other", "--file=name", "''"])
def test_hostname_cannot_rename_the_machine(tmp_path: Path, arguments: str) -> None:
    # Run a copy whose "real" command is a fake, so that even a broken script is harmless.
    real = tmp_path / "hostname"
    real.write_text(f'#!/bin/sh\necho "$@" >> {tmp_path}/calls\n')
    real.chmod(0o700)
    text = Path(fake_node.COMMANDS, "hostname").read_text()
    assert text.count("PATH=/usr/bin:/bin exec hostname") == text.count("exec ") == 1
    (tmp_path / "copy").write_text(text.replace("/usr/bin:/bin", str(tmp_path)))
    script = f"for each in -s -f -i; do /bin/sh copy $each; done; /bin/sh copy {arguments}"
    environ = {"PATH": str(tmp_path), fake_node.HOST: "n1.site"}
    done = subprocess.run(["/bin/sh", "-c", script], cwd=tmp_path, env=environ, capture_output=True, text=True)
    assert (done.returncode, done.stdout, (tmp_path / "calls").read_text()) == (1, "n1\nn1.site\n", "-i\n")
    assert "not allowed on the fake node n1.site" in done.stderr


@pytest.mark.parametrize("pedantic", [False, True])
def test_hostname_variable_and_login_shells(tmp_path: Path, pedantic: bool) -> None:
    (tmp_path / ".bash_profile").write_text("PATH=/usr/bin:/bin\n")
    script = "echo $HOSTNAME $(printenv HOSTNAME) $(hostname) $(flux getattr rank)"
    with start(tmp_path, pedantic=pedantic) as instance:
        job = instance.submit(["bash", "-lc", script], environment={"PATH": os.defpath, "HOME": str(tmp_path)})
        assert job.output(text=True).stdout.split() == ["debug1"] * (2 if pedantic else 3) + ["0"]


@pytest.mark.slow
def test_a_batch_script_submits_its_successor(tmp_path: Path) -> None:
    (tmp_path / "job.sh").write_text("#!/bin/sh\n[ $1 = 3 ] || flux --parent batch -N1 job.sh $(($1 + 1))\n")
    with start(tmp_path, clock="manual") as instance:
        instance.run("flux batch -N1 job.sh 1", cwd=tmp_path, check=True)
        assert [job.status for job in instance.wait_all()] == ["COMPLETED"] * 3


@pytest.mark.parametrize(("rank", "host"), [(0, "debug1"), (1, "debug2")])
def test_lost_node_kills_its_tasks_and_returns(site: FluxInstance, rank: int, host: str) -> None:
    job = site.submit(["sleep", "1000"], nodes=2)
    site.client.jobs.wait_event(job, "shell.start", "guest.exec.eventlog")
    table = site.run(f"flux job hostpids {job}", check=True, text=True).stdout
    tasks = [psutil.Process(int(entry.partition(":")[2])) for entry in table.split(",")]
    site.faults.add(lose(rank=rank, lasts=None))
    assert job.wait_event("exception")["context"]["note"] == f"node failure on {host} (rank {rank})"
    assert job.wait() != 0
    assert wait_for_end(tasks, 60) == []
    assert site.rpc("resource.status")["offline"] == str(rank)
    waiting = site.submit(["true"], nodes=2)
    waiting.wait_event("priority")
    assert waiting.state == "SCHED"
    site.faults.end()
    assert waiting.wait() == 0


def test_node_that_is_lost_during_the_prolog(tmp_path: Path) -> None:
    os.mkfifo(fifo := tmp_path / "fifo")
    manager = {"plugins": [{"load": "perilog.so"}], "prolog": {"command": ["cat", str(fifo)]}}
    with start(tmp_path, conf={"job-manager": manager}) as instance:
        job = instance.submit(["true"], nodes=2)
        job.wait_event("prolog-start")
        instance.faults.add(lose(rank=1, lasts=None))
        fifo.write_text("")
        assert job.wait_event("exception")["context"]["note"] == "node failure on debug2 (rank 1)"


def test_losing_a_node_that_does_not_exist(site: FluxInstance) -> None:
    with pytest.raises((FluxError, ValueError, IndexError), match="102"):
        site.faults.add(lose(rank=102))


@pytest.mark.slow
def test_prolog_and_housekeeping_run_once_for_each_node(tmp_path: Path) -> None:
    def script(name: str) -> list[str]:
        return ["sh", "-c", f"echo $HOSTNAME >>{tmp_path}/{name}"]

    manager = {
        "plugins": [{"load": "perilog.so"}],
        "prolog": {"command": script("prolog"), "per-rank": True},
        "housekeeping": {"command": script("housekeeping")},
    }
    with start(tmp_path, conf={"job-manager": manager}) as instance:
        how = {"queue": "gpu", "nodes": 100, "exclusive": True}
        first, second = (instance.submit_mock(0.01, urgency=urgency, **how) for urgency in (16, 0))
        assert first.wait() == 0
        hosts = sorted(f"gpu{number}" for number in range(1, 101))
        assert sorted((tmp_path / "prolog").read_text().split()) == hosts
        instance.rpc("config.load", {**instance.rpc("config.get"), "job-manager": {}})
        instance.client.jobs.urgency(second.id, 16)
        assert second.wait() == 0
        assert sorted((tmp_path / "housekeeping").read_text().split()) == hosts


@pytest.mark.slow
@pytest.mark.parametrize(("slow", "result"), [("none", "COMPLETED"), ("gpu1", "FAILED"), ("gpu100", "FAILED")])
def test_the_timeout_of_a_prolog_starts_with_the_turn_of_each_node(tmp_path, slow, result):
    command = ["sh", "-c", f"if [ $HOSTNAME = {slow} ]; then exec sleep 1000; else exec sleep 600; fi"]
    manager = {
        "plugins": [{"load": "perilog.so"}],
        "prolog": {"command": command, "per-rank": True, "timeout": "15m"},
    }
    with start(tmp_path, conf={"job-manager": manager}, clock="manual") as instance:
        job = instance.submit_mock(1, queue="gpu", nodes=100)
        instance.wait_all()
        assert job.wait() == result
        assert instance.log.count("ran on 64 fake nodes at a time") == 1
        drained = instance.run("flux resource drain -no {nodelist}", check=True).stdout.split()
        assert drained == ([] if slow == "none" else [slow])


def start_plain(tmp_path, nodes, **settings):
    (tmp_path / "site.toml").write_text(f'[[resource.config]]\nhosts = "n[0-{nodes - 1}]"\ncores = "0"\n')
    return pytest_flux.start(broker="embedded", cluster=tmp_path / "site.toml", clock="manual", **settings)


@pytest.mark.slow
def test_housekeeping_releases_a_node_while_many_others_are_busy(tmp_path):
    table = {"command": ["sh", "-c", "case $HOSTNAME in n[1-9]|n??) exec sleep 600; esac"], "release-after": "0s"}
    with start_plain(tmp_path, 300, conf={"job-manager": {"housekeeping": table}}) as instance:
        instance.submit_mock(1, nodes=300)
        job = instance.submit_mock("1h")
        instance.clock.run_until(lambda: job.state == "RUN", limit="5m")
        assert list(job.ranks) == [0]


@pytest.mark.slow
def test_a_large_job_loses_all_its_nodes(tmp_path):
    with start_plain(tmp_path, 60_001, timeout=30) as instance:
        instance.faults.add(lose(rank="1-60000", at="5m"))
        job = instance.submit_mock("1h", nodes=60_000)
        instance.wait_all()
        assert job.status == "FAILED"


def prolog(*command, **settings):
    table = {"command": [*command], "per-rank": True} | {
        key.replace("_", "-"): each for key, each in settings.items()
    }
    return {"job-manager": {"plugins": [{"load": "perilog.so"}], "prolog": table}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "drained"),
    [
        ("exec sleep 9999", "0-139"),
        ("trap '' TERM; exec sleep 9999", "0-139"),
        ("case $HOSTNAME in n0|n139) exec sleep 9999; esac; exec sleep 40", "0,139"),
        ("case $HOSTNAME in n0) exec sleep 9999;; n139) exit 1; esac; exec sleep 40", "0,139"),
        ("trap '' TERM; case $HOSTNAME in n0|n70) exec sleep 9999; esac; exec sleep 40", "0,70"),
    ],
)
def test_a_timeout_drains_the_same_nodes_as_if_all_ran_together(tmp_path, script, drained):
    with start_plain(tmp_path, 140, conf=prolog("sh", "-c", script, timeout="1m", kill_timeout=300.0)) as instance:
        job = instance.submit_mock(1, nodes=140)
        instance.clock.run_until(lambda: job.state == "INACTIVE", limit="20m")
        assert (job.status, list(instance.rpc("resource.status")["drain"])) == ("FAILED", [drained])


@pytest.mark.parametrize(("per_rank", "rank", "status"), [(True, 0, "FAILED"), (False, 1, "COMPLETED")])
def test_the_node_with_the_broker_is_lost_during_the_prolog(tmp_path, per_rank, rank, status):
    with start_plain(tmp_path, 2, conf=prolog("sleep", "600", per_rank=per_rank)) as instance:
        instance.faults.add(lose(rank=0, at="1m", lasts="1m"))
        job = instance.submit_mock(1, requires=f"rank:{rank}")
        instance.wait_all()
        start, end = (job.wait_event(f"prolog-{name}")["timestamp"] for name in ("start", "finish"))
        assert (job.status, round((end - start) / 60)) == (status, 1 if per_rank else 10)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 2000])
def test_nodes_are_lost_during_the_prolog(tmp_path, nodes):
    with start_plain(tmp_path, nodes + 1, conf=prolog("sleep", "600")) as instance:
        instance.faults.add(lose(rank=f"1-{nodes}" if nodes > 1 else 1, at="1m", lasts="1m"))
        job = instance.submit_mock(1, nodes=nodes, requires="not rank:0")
        dependent = instance.submit_mock(1, dependency=f"afterstart:{job.id}")
        instance.wait_all()
        assert job.status == dependent.status == "FAILED"


@pytest.mark.slow
def test_a_cancellation_reaches_the_prolog_of_all_nodes(tmp_path):
    with start_plain(tmp_path, 2000, conf=prolog("sleep", "600")) as instance:
        job = instance.submit_mock(1, nodes=2000)
        job.wait_event("prolog-start")
        assert "RUN, waiting for its prolog on ranks 0-1999" in job.story()
        job.cancel()
        instance.wait_all()
        assert (job.status, instance.rpc("resource.status")["drain"]) == ("CANCELED", {})


@pytest.mark.slow
@pytest.mark.parametrize("name", ["TERM", "USR1"])
def test_a_signal_reaches_the_housekeeping_of_all_nodes(tmp_path, name):
    with start_plain(tmp_path, 70, conf={"job-manager": {"housekeeping": {"command": ["sleep", "600"]}}}) as instance:
        first, second = (instance.submit_mock(1, nodes=70) for _ in range(2))
        instance.clock.run_until(lambda: first.state == "INACTIVE")
        instance.run(f"flux housekeeping kill --all -s {getattr(signal, 'SIG' + name):d}", check=True)
        instance.clock.run_until(lambda: second.state == "RUN", limit="5m")


@pytest.mark.slow
def test_killing_the_housekeeping_of_a_waiting_node_releases_it(tmp_path):
    table = {"command": ["sleep", "600"], "release-after": "0s"}
    with start_plain(tmp_path, 70, conf={"job-manager": {"housekeeping": table}}) as instance:
        first, second = instance.submit_mock(1, nodes=70), instance.submit_mock("1h")
        instance.clock.run_until(lambda: first.state == "INACTIVE")
        instance.run("flux housekeeping kill -t 69", check=True)
        instance.clock.run_until(lambda: second.state == "RUN", limit="5m")
        assert list(second.ranks) == [69]


@pytest.mark.slow
def test_a_prolog_that_cannot_start_on_many_nodes(tmp_path):
    with start_plain(tmp_path, 2000) as instance:
        instance.run("flux jobtap load perilog.so", check=True)
        instance.rpc("config.load", instance.rpc("config.get") | prolog("/nonexistent"))
        assert instance.submit_mock(1, nodes=2000).wait() == "FAILED"
        assert list(instance.rpc("resource.status")["drain"]) == ["0-1999"]


def test_jobs_are_selected_by_as_many_hosts_as_the_site_has(tmp_path):
    with start_plain(tmp_path, 2000) as instance:
        instance.submit_mock("1h").wait("RUN")
        for targets in ("n[0-1999]", "0-1999"):
            assert instance.run(["flux", "jobs", "-no", "{nodelist}", "-i", targets], check=True).stdout == "n0\n"
        assert "too many hosts" in instance.run(["flux", "jobs", "-i", "n[0-2000]"]).stderr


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
def test_a_cancellation_drains_only_the_nodes_whose_prolog_has_timed_out(tmp_path):
    with start_plain(tmp_path, 140, conf=prolog("sleep", "9999", timeout="1m")) as instance:
        job = instance.submit_mock(1, nodes=140)
        instance.clock.advance("90s")
        job.cancel()
        instance.wait_all()
        assert list(instance.rpc("resource.status")["drain"]) == ["0-63"]


def test_a_lost_node_ends_its_housekeeping_without_job_exec(tmp_path):
    with start_plain(tmp_path, 2, conf={"job-manager": {"housekeeping": {"command": ["sleep", "600"]}}}) as instance:
        job = instance.submit_mock(1, requires="rank:1")
        instance.clock.run_until(lambda: job.state == "INACTIVE")
        instance.run("flux module remove job-exec", check=True)
        assert instance.run("flux housekeeping list -no {ranks}", check=True).stdout.split() == ["1"]
        instance.faults.add(lose(rank=1, lasts=None))
        assert instance.run("flux housekeeping list -no {ranks}", check=True).stdout == ""


@pytest.mark.parametrize(
    ("options", "gpus"), [("", "0,1,2,3 0,1,2,3 0,1"), ("-g1 -o gpu-affinity=per-task", "0,1 2,3 0,1")]
)
def test_uneven_tasks_share_the_gpus_of_exclusive_nodes(tmp_path, options, gpus):
    """The values are those of flux-core 0.88 with Fluxion 0.54."""
    (site := tmp_path / "site.toml").write_text("""
        resource.config = [{hosts = "n[0-1]", cores = "0-3", gpus = "0-3"}]
        sched-fluxion-resource.match-policy = "lonodex"
    """)
    with pytest_flux.start(broker="embedded", cluster=site) as instance:
        done = instance.run(f"flux run -l -N2 -n3 {options} printenv CUDA_VISIBLE_DEVICES", check=True)
        assert [line.split()[1] for line in sorted(done.stdout.splitlines())] == gpus.split()


@pytest.mark.parametrize(
    ("value", "status", "lines"),
    [
        ("map:1;0", 0, []),
        ("map:1-0", 1, ["cpuset 1-0 contains no cores or is invalid"]),
        ("verbose", 0, ["cpus: 0-3"]),
        ("dry-run,per-task", 0, ["cpus: 0-3", "task 0: cpus: 0-1", "task 1: cpus: 2-3"]),
        ("verbose,map:3;0", 0, ["cpus: 0-3", "task 0: cpus: 3", "task 1: cpus: 0"]),
    ],
)
def test_cpu_affinity_is_checked_and_shown(value, status, lines):
    with pytest_flux.start(broker="embedded", conf={"fake-resources": {"nnodes": 1}}) as instance:
        done = instance.run(["flux", "run", "-n2", "-c2", f"-ocpu-affinity={value}", "true"])
        assert (done.returncode, re.findall(r"cpu-affinity: (.*)", done.stderr)) == (status, lines)


@pytest.mark.parametrize(("value", "order"), [("on", "PCI_BUS_ID\n"), ("off", "")])
def test_only_gpu_affinity_sets_the_order_of_devices(site, value, order):
    command = f"flux run --env=CUDA_VISIBLE_DEVICES=7 -o gpu-affinity={value} printenv CUDA_DEVICE_ORDER"
    assert site.run(command).stdout == order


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
