"""Real tasks and faults on fake nodes."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import psutil
import pytest

import pytest_flux
from pytest_flux import FluxError, FluxInstance, InstanceError
from pytest_flux.environment import fake_node
from pytest_flux.faults import lose
from tests.embedded.broker.exec.fake_sites import WHERE, start, start_plain
from tests.leaks import wait_for_end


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


@pytest.mark.slow
def test_hostname_variable_and_login_shells(tmp_path: Path) -> None:
    (tmp_path / ".bash_profile").write_text("PATH=/usr/bin:/bin\n")
    script = "echo $HOSTNAME $(printenv HOSTNAME) $(hostname) $(flux getattr rank)"
    with start(tmp_path) as instance:
        job = instance.submit(["bash", "-lc", script], environment={"PATH": os.defpath, "HOME": str(tmp_path)})
        assert job.output(text=True).stdout.split() == ["debug1", "debug1", "0"]


@pytest.mark.slow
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


def test_losing_a_node_that_does_not_exist(site: FluxInstance) -> None:
    with pytest.raises((FluxError, ValueError, IndexError), match="102"):
        site.faults.add(lose(rank=102))


@pytest.mark.slow
def test_a_large_job_loses_all_its_nodes(tmp_path):
    with start_plain(tmp_path, 60_001, timeout=30) as instance:
        instance.faults.add(lose(rank="1-60000", at="5m"))
        job = instance.submit_mock("1h", nodes=60_000)
        instance.wait_all()
        assert job.status == "FAILED"


@pytest.mark.slow
def test_jobs_are_selected_by_as_many_hosts_as_the_site_has(tmp_path):
    with start_plain(tmp_path, 2000) as instance:
        instance.submit_mock("1h").wait("RUN")
        for targets in ("n[0-1999]", "0-1999"):
            assert instance.run(["flux", "jobs", "-no", "{nodelist}", "-i", targets], check=True).stdout == "n0\n"
        assert "too many hosts" in instance.run(["flux", "jobs", "-i", "n[0-2000]"]).stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "gpus"), [("", "0,1,2,3 0,1,2,3 0,1"), ("-g1 -o gpu-affinity=per-task", "0,1 2,3 0,1")]
)
def test_uneven_tasks_share_the_gpus_of_exclusive_nodes(tmp_path, options, gpus):
    """The expected values of ``CUDA_VISIBLE_DEVICES`` come from flux-core 0.88 with Fluxion 0.54."""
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


@pytest.mark.slow
@pytest.mark.parametrize(("value", "order"), [("on", "PCI_BUS_ID\n"), ("off", "")])
def test_only_gpu_affinity_sets_the_order_of_devices(site, value, order):
    command = f"flux run --env=CUDA_VISIBLE_DEVICES=7 -o gpu-affinity={value} printenv CUDA_DEVICE_ORDER"
    assert site.run(command).stdout == order
