"""The statedir of a killed rank 0 is removed by inference, so any doubt must save a directory."""

import json
import os
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from types import SimpleNamespace

import psutil
import pytest

from pytest_flux.launcher.directories import statedir
from pytest_flux.system.process_table import start_time
from tests.environment.ownership.files import give_away
from tests.launcher.attribute_broker import Broker

# The test's processes are no relatives of this program, which is in the position of a supervisor.
SUPERVISOR = """
import json, os, subprocess, sys
from pytest_flux.launcher.directories import statedir

start = float(sys.argv[1])
with subprocess.Popen(["sh", "-c", "read line", "flux-broker"], stdin=subprocess.PIPE) as child:
    statedir.remove_untold_statedir(start + 0.001)
    found = [[process.pid for process in statedir._others(since)] for since in (0, start + 60)]
print(json.dumps([[os.getppid(), os.getpid(), child.pid], *found]))
"""


@pytest.fixture
def mount(tmp_path, monkeypatch):
    """The file system of TMPDIR, on a machine where no other test is starting Flux."""
    mount = SimpleNamespace(mountpoint=str(tmp_path), fstype="ext4")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(psutil, "disk_partitions", lambda **_: [mount])
    monkeypatch.setattr(statedir, "_others", lambda _: [])
    return mount


def make_candidate(parent):
    directory, now = parent / "flux-abcDE6", time.time()
    directory.mkdir()
    directory.chmod(0o700)
    # The clock of files is a few milliseconds behind.
    while directory.stat().st_ctime < now:
        directory.touch()
    return directory


@contextmanager
def program(name):
    command = ["sh", "-c", "echo; read line", name]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield process.pid


@pytest.mark.usefixtures("mount")
@pytest.mark.parametrize(
    ("has_answered", "code", "stays"), [(False, -9, False), (True, -9, True), (False, 0, True), (False, 1, True)]
)
def test_only_a_broker_that_is_killed_before_it_answers_leaves_one(tmp_path, short_path, has_answered, code, stays):
    attributes = {"statedir": str(short_path), "statedir-cleanup": "1"}
    with closing(Broker(str(short_path / "local-0"), attributes)) as broker:
        watch = statedir.StatedirWatch(broker.reactor, broker.path, lambda _: broker.reactor.stop())
        watch.begin()
        directory = make_candidate(tmp_path)
        if has_answered:
            broker.listen()
            broker.reactor.run()
        watch.end(code)
    assert directory.exists() == stays


@pytest.mark.parametrize(
    ("file_system", "is_ours", "stays"), [("ext4", True, False), ("nfs", True, True), ("ext4", False, True)]
)
def test_a_directory_of_another_host_or_user_stays(tmp_path, monkeypatch, mount, file_system, is_ours, stays):
    mount.fstype = file_system
    directory = make_candidate(tmp_path)
    if not is_ours:
        give_away(directory, monkeypatch)
    statedir.remove_untold_statedir(0)
    assert directory.exists() == stays


@pytest.mark.slow
def test_only_young_flux_processes_of_other_sessions_may_own_the_directory(tmp_path):
    with program("flux-broker") as broker, program("editor") as editor:
        directory = make_candidate(tmp_path)
        # The shell is a parent with "flux" in its command line.
        command = ["sh", "-c", '"$@"; exit', "flux-start", sys.executable, "-c", SUPERVISOR, str(start_time(broker))]
        output = subprocess.check_output(command, env={**os.environ, "TMPDIR": str(tmp_path)})
    relatives, of_any_age, younger = json.loads(output)
    assert directory.exists()
    assert {broker, editor, *relatives} & set(of_any_age) == {broker}
    assert broker not in younger
