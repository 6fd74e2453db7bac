"""Before real batch jobs are killed, their brokers name directories to remove. Only our own brokers are believed."""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from pytest_flux.launcher.directories import nested_directories
from pytest_flux.launcher.directories.rundir import remove_leftovers
from pytest_flux.system.process_table import has_proc

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not has_proc(), reason="needs Linux's /proc"),
    pytest.mark.needs("writable /proc/self/comm"),
]

BROKER = """
import os, sys
from pytest_flux.protocol.message import encode_json
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.usock import UsockServer

def answer(connection, request):
    value = "1" if request.json()["name"].endswith("-cleanup") else directory
    connection.send(request.response(encode_json({"value": value})))

name, socket, directory = sys.argv[1:]
with open("/proc/self/comm", "w") as file:
    file.write(name)
os.makedirs(directory, exist_ok=True)
reactor = Reactor()
server = UsockServer(reactor, socket, answer, lambda _: None)
reactor.on_readable(0, reactor.stop)
print("ready", flush=True)
reactor.run()
"""
CLEAN_UP = """
from pytest_flux.launcher.directories.nested_directories import ask_nested_brokers
from pytest_flux.launcher.directories.rundir import remove_leftovers

remove_leftovers(ask_nested_brokers())
"""


@pytest.fixture
def start_broker(tmp_path, short_path, monkeypatch):
    """Start a process that listens in ``short_path``, and calls a directory in ``tmp_path`` temporary.

    With ``private``, it runs in a container, which has its own file system at that path.
    """

    def start(socket, directory="flux-theirs", name="flux-broker-0", job="inner", private=None):
        command = [sys.executable, "-c", BROKER, name, short_path / socket, tmp_path / directory]
        if private:
            command = ["unshare", "-Urm", "sh", "-c", 'mount -t tmpfs tmpfs "$0" && exec "$@"', private, *command]
        environ = {**os.environ, "FLUX_JOB_TMPDIR": job}
        process = subprocess.Popen(command, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert processes.enter_context(process).stdout.readline() == b"ready\n"

    monkeypatch.setenv("FLUX_JOB_TMPDIR", "outer")
    monkeypatch.setattr(nested_directories, "_TIMEOUT", 60)
    with ExitStack() as processes:
        yield start


def clean_up():
    remove_leftovers(nested_directories.ask_nested_brokers())


@pytest.mark.parametrize(
    "difference",
    [
        pytest.param({"name": "server"}, id="no broker"),
        pytest.param({"job": ""}, id="in no job"),
        pytest.param({"job": "outer"}, id="in our own job"),
        pytest.param({"directory": "flux-results"}, id="named by the user"),
    ],
)
def test_only_the_generated_directory_of_a_nested_broker_is_removed(start_broker, tmp_path, difference):
    start_broker("local-0", "flux-nested")
    start_broker("local-1", **difference)
    clean_up()
    assert os.listdir(tmp_path) == [difference.get("directory", "flux-theirs")]


def test_only_an_ancestor_of_the_broker_removes_its_directory(start_broker, tmp_path):
    start_broker("local-0", "flux-nested")
    subprocess.run([sys.executable, "-c", CLEAN_UP], check=True)
    assert os.listdir(tmp_path) == ["flux-nested"]
    clean_up()
    assert not os.listdir(tmp_path)


@pytest.mark.needs("user namespaces")
def test_a_socket_in_a_container_is_not_taken_for_one_outside(start_broker, tmp_path, short_path):
    start_broker("local-0", "flux-nested")
    start_broker("local-1", "flux-theirs", job="")
    start_broker("local-1", "flux-inside", private=short_path)
    clean_up()
    assert sorted(os.listdir(tmp_path)) == ["flux-inside", "flux-theirs"]


@pytest.mark.needs("user namespaces")
def test_a_directory_in_a_container_is_not_taken_for_one_outside(start_broker, tmp_path):
    (tmp_path / "flux-theirs").mkdir()
    start_broker("local-0", "flux-nested")
    start_broker("local-1", "flux-theirs", private=tmp_path)
    clean_up()
    assert os.listdir(tmp_path) == ["flux-theirs"]
