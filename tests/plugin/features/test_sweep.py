"""What a sweep removes, and what it spares. test_attach.py covers the option ``--flux-sweep``."""

import json
import os
import subprocess
import tempfile
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

import pytest_flux
from pytest_flux.instance.rundir_owner import MARKER, decode_owner, identify
from pytest_flux.instance.settings import Settings
from pytest_flux.plugin.features import sweep
from pytest_flux.plugin.features.sweep import _kill_processes
from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry

RELEASED = {"ticks": None, "host": None, "boot": None, "namespaces": None}
"""The facts that marks up to 0.2.0 lack."""
GONE = {"pid": 1 << 23}
REBOOTED = {"boot": "another", "created": 1.0}


def changed(values, changes):
    return {name: value for name, value in {**values, **changes}.items() if value is not None}


@pytest.mark.skipif(not identify(os.getpid()).boot, reason="the system has no boot id")
@pytest.mark.parametrize(
    ("changes", "file_system", "outcome"),
    [
        pytest.param({}, "ext4", "in use by process", id="running"),
        pytest.param({"created": 1.0}, "ext4", "in use by process", id="clock stepped"),
        pytest.param({"host": "old-name"}, "ext4", "in use by process", id="host renamed"),
        pytest.param(GONE, "nfs", "removed", id="ended"),
        pytest.param({"ticks": "-1"}, "nfs", "removed", id="id reused"),
        pytest.param({**REBOOTED, "host": "node7"}, "ext4", "belongs to host node7", id="another host"),
        pytest.param({**GONE, "namespaces": "pid:[1]"}, "ext4", "another container", id="container"),
        pytest.param({"boot": "another", "created": 1e11}, "ext4", "another container", id="virtual machine"),
        pytest.param(REBOOTED, "ext4", "removed", id="rebooted"),
        pytest.param(REBOOTED, "nfs", "on another host", id="rebooted, or a host of the same name"),
        pytest.param(RELEASED, "ext4", "in use by process", id="0.2.0, running"),
        pytest.param({**RELEASED, **GONE}, "ext4", "removed", id="0.2.0, ended"),
        pytest.param({**RELEASED, **GONE}, "lustre", "on another host", id="0.2.0, shared"),
    ],
)
def test_only_abandoned_directories_are_removed(changes, file_system, outcome, tmp_path, monkeypatch):
    rundir = Path(tempfile.mkdtemp(prefix="flux-", dir=tmp_path))
    values = {**identify(os.getpid())._asdict(), "rundir": str(rundir), "kept": False}
    (rundir / MARKER).write_text(json.dumps(changed(values, changes)))
    mounts = [SimpleNamespace(mountpoint=str(tmp_path), fstype=file_system)]
    monkeypatch.setattr(psutil, "disk_partitions", lambda **_: mounts)
    (line,) = sweep._sweep_directory(str(tmp_path), kept=False)
    assert outcome in line.removeprefix(f"directory {rundir}: ")
    assert rundir.exists() == (outcome != "removed")


def test_a_live_instance_of_an_earlier_release_survives_a_step_of_the_clock(tmp_path):
    with pytest_flux.start(broker="embedded") as flux:
        values = json.loads(Path(flux.rundir, MARKER).read_text())
        owner = decode_owner(changed(values, {**RELEASED, "created": values["created"] + 2}))
        assert owner.reason_to_spare(flux.rundir) == "in use by a running instance"
        # With rundir=, the marked directory has no sockets.
        assert owner.reason_to_spare(str(tmp_path)) == f"may be in use by process {owner.pid}"


def test_a_kept_instance_is_stopped_only_if_it_is_ours_and_unused(tmp_path):
    registry = InstanceRegistry(str(tmp_path / "store"))
    lease = registry.lease(Settings(broker="embedded"), -1)
    try:
        assert registry.sweep()[0][1] == "left alone (in use by a running test)"
        lease.close()
        file = Path(f"{lease.record.path}.json")
        values = json.loads(file.read_text())
        file.write_text(json.dumps({**values, "host": "node7", "boot": "another"}))
        assert registry.sweep()[0][1] == "left alone (belongs to host node7; sweep there)"
        file.write_text(json.dumps(values))
        assert registry.sweep()[0][1] == "stopped"
        assert (lease.record.process(), os.listdir(tmp_path)) == (None, [])
    finally:
        lease.close()
        lease.record.stop()


def test_killed_processes_have_exited_before_their_directory_is_removed(tmp_path):
    environ = {**os.environ, "FLUX_START_URI": f"local://{tmp_path}/start"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["sh", "-c", "echo; read line"], env=environ, **pipes) as process:
        process.stdout.readline()
        assert [pid for pid, _ in _kill_processes(str(tmp_path))] == [process.pid]
        assert process.poll() == -9
