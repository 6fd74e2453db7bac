"""Directories and kept instances that look abandoned, but must survive a sweep or the limit on instances."""

import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from pytest_flux.instance.rundir_owner import identify, record_owner
from pytest_flux.plugin.features.sweep import _sweep_directory
from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry
from tests.environment.ownership.files import make_directory

SWEEP = """
import sys
from pytest_flux.plugin.features.sweep import _sweep_directory

print(*_sweep_directory(sys.argv[1], kept=False))
"""


@pytest.fixture
def registry(tmp_path):
    tmp_path.chmod(0o700)
    return InstanceRegistry(str(tmp_path), limit=1)


@pytest.fixture
def keep(registry):
    """Start a process, and record it in the store as the front of a kept instance."""

    def keep(key):
        front = processes.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
        values = {**identify(front.pid)._asdict(), "rundir": f"{registry.directory}/{key}", "log": "", "shape": ""}
        Path(registry.directory, f"{key}.json").write_text(json.dumps(values))
        return front

    with ExitStack() as processes:
        yield keep


@contextmanager
def locked(path, how):
    with open(path, "w+b") as file:
        fcntl.flock(file, how)
        yield


def test_a_shared_directory_and_a_copy_are_no_leftovers(tmp_path):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as owner:
        for name, mode in ("flux-abandoned", 0o700), ("flux-shared", 0o770):
            record_owner(str(make_directory(tmp_path / name, mode)), owner.pid, kept=False)
    shutil.copytree(tmp_path / "flux-abandoned", tmp_path / "flux-copy")
    list(_sweep_directory(str(tmp_path), kept=False))
    assert sorted(os.listdir(tmp_path)) == ["flux-copy", "flux-shared"]


@pytest.mark.slow
@pytest.mark.needs("user namespaces")
def test_without_proc_a_running_owner_is_not_taken_for_dead(tmp_path):
    rundir = make_directory(tmp_path / "flux-running")
    record_owner(str(rundir), os.getpid(), kept=False)
    without_proc = ["unshare", "-Urm", "sh", "-c", 'mount -t tmpfs tmpfs /proc && exec "$@"', "sh"]
    if subprocess.run([*without_proc, sys.executable, "-c", ""]).returncode:
        pytest.skip("this Python cannot start without /proc")
    output = subprocess.check_output([*without_proc, sys.executable, "-c", SWEEP, tmp_path], text=True)
    assert (rundir / "data").exists()
    assert "left alone (cannot be checked without /proc)" in output


@pytest.mark.needs("file locks")
def test_a_sweep_spares_an_instance_that_another_run_is_looking_up(registry, keep):
    wanted, unused = keep("wanted"), keep("unused")
    with locked(f"{registry.directory}/wanted.lock", fcntl.LOCK_EX):
        registry.sweep()
    assert (wanted.poll(), unused.wait(60)) == (None, -signal.SIGTERM)


@pytest.mark.needs("file locks")
def test_only_unused_instances_make_room_for_a_new_one(registry, keep):
    used, unused = keep("used"), keep("unused")
    with locked(f"{registry.directory}/used.use", fcntl.LOCK_SH):
        registry._make_room(f"{registry.directory}/new")
    assert (used.poll(), unused.wait(60)) == (None, -signal.SIGTERM)


@pytest.mark.needs("file locks")
def test_records_that_others_could_have_written_stop_no_process(registry, keep):
    process = keep("forged")
    os.chmod(registry.directory, 0o770)
    with pytest.raises(PermissionError, match="accessible to others"):
        registry.sweep()
    assert process.poll() is None
    os.chmod(registry.directory, 0o700)
    registry.sweep()
    assert process.wait(60) == -signal.SIGTERM
