"""The program around a broker."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.protocol import changes
from tests.embedded.broker.running import start
from tests.launcher.sessions import DEADLINE

# Each import calls the callback of a weak reference. Here the first one after the broker handles signals sends one.
SIGNAL_DURING_AN_IMPORT = """
import os, signal, sys, weakref
from pytest_flux.embedded.broker.main import main

class Finder:
    def find_spec(self, name, path=None, target=None):
        if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
            sys.meta_path.remove(self)
            dying = Finder()
            reference = weakref.ref(dying, lambda _: [os.kill(os.getpid(), signal.SIGINT), len("")])
            del dying

sys.meta_path.insert(0, Finder())
sys.exit(main(["--conf=test.a=1", "sleep", "1000"]))
"""


def test_a_signal_that_python_ignores_ends_the_broker_all_the_same() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SIGNAL_DURING_AN_IMPORT],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
    )
    assert "Exception ignored " in done.stderr
    assert done.returncode == 130


def test_other_brokers_exit_if_rank_0_cannot_start() -> None:
    """Otherwise they would wait for rank 0 until the launcher times out and kills them."""
    done = start("-s4", "-Stbon.topo=kary:1", "--conf=resource.path=/nowhere", "true")
    assert "broker.crit[0]: resource: Invalid argument" in done.stderr
    assert "killed" not in done.stderr
    assert done.returncode == 1


def test_another_backing_store_is_refused() -> None:
    done = start("-Scontent.backing-module=content-files", "true")
    assert "content.backing-module=content-files: embedded brokers have content-sqlite only" in done.stderr
    assert done.returncode == 1


@pytest.mark.slow
def test_crontabs_are_loaded(tmp_path: Path) -> None:
    (tmp_path / "directory").mkdir()
    (tmp_path / "first tab").write_text("10 * * * * hostname\n")
    done = start(f"-Scron.directory={tmp_path}", "flux", "cron", "list")
    assert "hostname" in done.stdout
    (tmp_path / "second").write_text("zzz\n")
    done = start(f"-Scron.directory={tmp_path}", "true")
    assert f"could not load crontab: {tmp_path}/second" in done.stderr
    assert done.returncode == 1


@pytest.mark.since(changes.BROKER_UUID)
def test_attributes_and_usage_of_a_broker(engine: str) -> None:
    with pytest_flux.start(size=1, broker=engine, conf={"tbon": {"interface-hint": "lo"}}) as instance:
        assert instance.client.getattr("tbon.interface-hint") == "lo"
        assert instance.rpc("broker.ping", {})["route"].endswith(instance.client.getattr("broker.uuid")[:8])
        assert "utime" in instance.rpc("kvs.rusage", {"who": "thread"})


@pytest.mark.slow
def test_a_nested_instance_reads_a_job_id_in_ascii(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLUX_F58_FORCE_ASCII", "1")
    done = start("-s1", "flux", "run", "sh", "-c", "echo $FLUX_JOB_ID; flux start flux getattr jobid")
    outer, inner = done.stdout.split()
    assert (inner, done.stderr) == (outer, "")


@pytest.mark.slow
def test_flux_exec_path_keeps_user_directories_and_drops_those_of_an_installed_flux(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for program in (tmp_path / "own/flux-mine", tmp_path / "installed/flux-broker"):
        program.parent.mkdir()
        program.write_text('#!/bin/sh\necho "${FLUX_EXEC_PATH#*:}"\n')
        program.chmod(0o755)
    monkeypatch.setenv("FLUX_EXEC_PATH", f"{tmp_path}/installed:{tmp_path}/own")
    assert start("-s1", "flux", "mine").stdout == f"{tmp_path}/own\n"
