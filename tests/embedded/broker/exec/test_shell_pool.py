"""Jobs on many fake nodes need few processes, and still behave like small jobs."""

import os
import signal

import psutil
import pytest

from pytest_flux.faults import lose
from tests.embedded.broker.exec.fake_sites import start_plain

pytestmark = pytest.mark.slow


def test_short_tasks_reuse_the_processes_of_shells(tmp_path):
    with start_plain(tmp_path, 200) as site:
        command = ["flux", "run", "-N200", "--env=HOSTNAME=login", "sh", "-c", "echo $HOSTNAME $PPID"]
        lines = site.run(command, check=True).stdout.splitlines()
        hosts, parents = map(set, zip(*map(str.split, lines), strict=True))
        assert hosts == {f"n{rank}" for rank in range(200)}
        assert len(parents) < 150
        assert site.run("flux run -N40 ./missing").returncode == 127


def test_a_task_that_kills_its_parent_ends_only_its_own_node(tmp_path):
    script = "if [ $FLUX_TASK_RANK = 18 ]; then kill -9 $PPID; else sleep 1; echo survived; fi"
    with start_plain(tmp_path, 20) as site:
        job = site.submit(["sh", "-c", script], nodes=20)
        site.wait_all()
        assert job.output().stdout.count(b"survived") == 19


def test_nested_brokers_share_a_parent_that_outlives_a_lost_node(tmp_path):
    script = """#!/bin/sh
    flux exec -n sh -c 'echo $PPID' >brokers
    sleep 1h
    flux exec -n -x 19 flux getattr rundir >rundirs
    sleep 1h
    """
    with start_plain(tmp_path, 20) as site:
        site.faults.add(lose(rank=19, at="10m"))
        site.run("flux batch -N20", input=script, cwd=tmp_path, check=True)
        site.clock.advance("1m")
        brokers = [psutil.Process(int(pid)) for pid in (tmp_path / "brokers").read_text().split()]
        parents = [broker.ppid() for broker in brokers]
        assert (len(set(brokers)), len(set(parents))) == (20, 2)
        site.clock.advance("1h")
        assert len(set((tmp_path / "rundirs").read_text().split())) == 19
        os.kill(max(parents, key=parents.count), signal.SIGKILL)
        assert [job.status for job in site.wait_all()] == ["FAILED"]
        assert psutil.wait_procs(brokers, timeout=30)[1] == []
