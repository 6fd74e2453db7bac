"""--test-start-mode=leader: the generated [bootstrap] table, and the line about a rank 0 that waits."""

from __future__ import annotations

import os
import re
import shlex
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.launcher.bootstrap_config import with_generated_table
from pytest_flux.launcher.engine import Engine, find_engine
from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.protocol import changes
from tests.launcher.sessions import DEADLINE, Session, Start

LEADER, HINT = "--test-start-mode=leader", "--setattr=broker.quorum=1"
SPEC = LaunchSpec(size=2, start_mode="leader", setattrs=("broker.quorum=1",), noexec=True, may_generate_table=True)
IMPATIENT_FLUX_START = """
import sys
from pytest_flux.launcher import flux_start, late_ranks
late_ranks._INTERVAL = 0.05
sys.exit(flux_start.main())
"""
JOIN = """
import os, pytest_flux
with pytest_flux.Connection(os.environ["FLUX_START_URI"]) as launcher:
    launcher.rpc("start.run", {"rank": 1}).get()
with pytest_flux.Connection(os.environ["FLUX_URI"]) as flux:
    flux.rpc("resource.monitor-waitup", {"up": 2}).get()
"""

needs_table = pytest.mark.since(changes.GENERATED_TABLE)


@pytest.fixture
def launch(tmp_path: Path, engine: str):
    starter = Start(tmp_path)

    def launch(*arguments: str, **environ: str) -> Session:
        command = [sys.executable, "-c", IMPATIENT_FLUX_START, f"--broker={engine}", *arguments]
        return starter.command(command, environ)

    yield launch
    for session in starter.sessions:
        session.kill()
        session.process.communicate(timeout=DEADLINE)


def start_rank(line: str, rank: int) -> None:
    """Send start.run to the address that a line names."""
    with pytest_flux.Connection(re.findall(r"local://.*/start(?=,)", line)[0]) as launcher:
        launcher.rpc("start.run", {"rank": rank}).get(DEADLINE)


@needs_table
def test_the_hint_of_flux_start_works(launch, short_path):
    temporary = short_path / 'a "%h'
    temporary.mkdir()
    assert launch("-s2", LEADER, HINT, "echo", "hi", TMPDIR=str(temporary)).end() == (0, "hi\n", "")
    assert os.listdir(temporary) == []


@needs_table
@pytest.mark.slow
def test_the_command_starts_a_rank_and_leaves_out_another(launch):
    script = f"{shlex.join([sys.executable, '-c', JOIN])} && flux run -N2 flux getattr hostname"
    code, stdout, stderr = launch("-s3", LEADER, HINT, "--test-hosts=a,b,c", "sh", "-c", script).end()
    assert (code, sorted(stdout.split()), stderr) == (0, ["a", "b"], "")


@needs_table
@pytest.mark.slow
def test_the_nodes_have_the_resources_of_the_machine(launch):
    count = ("flux", "resource", "list", "-s", "all", "-no", "{ncores} {ngpus}")
    assert launch("-s2", LEADER, HINT, *count).end() == launch("-s2", *count).end()


@pytest.mark.slow
def test_a_wait_in_pmi_is_explained_once(launch, short_path):
    session = launch("-s3", LEADER, HINT, f"--test-rundir={short_path}", "flux", "overlay", "status", "--wait=full")
    line = session.stderr.line()
    assert line.startswith("flux-start: rank 0 is waiting in PMI, and nobody has started rank 1-2: ")
    assert "your own [bootstrap] table" in line
    start_rank(line, 1)
    start_rank(line, 2)
    code, _, stderr = session.end()
    assert code == 0
    assert "start.run" not in stderr


@needs_table
@pytest.mark.slow
def test_the_hint_is_given_where_it_works(launch):
    session = launch("-s2", LEADER, "true")
    line = session.stderr.line()
    assert line.endswith("or pass -Sbroker.quorum=1")
    start_rank(line, 1)
    assert session.end() == (0, "", "")


@needs_table
@pytest.mark.slow
def test_a_wait_for_the_quorum_is_explained_once(launch):
    session = launch("-s3", LEADER, "-Sbroker.quorum=2", "echo", "hi")
    line = session.stderr.line()
    assert line.startswith("flux-start: rank 0 is waiting for its quorum, and nobody has started rank 1-2: ")
    start_rank(line, 2)
    assert session.end() == (0, "hi\n", "")


@pytest.mark.slow
def test_a_rank_0_that_needs_nobody_is_not_said_to_wait(launch):
    ended = launch("-s2", LEADER, "sh", "-c", "sleep 0.5; flux getattr size", FLUX_PMI_CLIENT_METHODS="single").end()
    assert ended == (0, "1\n", "")


@pytest.mark.slow
def test_our_flux_start_waits_like_that_of_flux_core(launch):
    nested = ("flux", "start", "-s2", LEADER, HINT, "flux", "overlay", "status", "--wait=full")
    session = launch("--broker=embedded", "-s1", *nested)
    line = session.stderr.line()
    assert line.startswith("flux-start: rank 0 is waiting in PMI, and nobody has started rank 1: ")
    assert "your own [bootstrap] table" in line
    start_rank(line, 1)
    assert session.end().code == 0


def has_table(spec: LaunchSpec, rundir: str = "/tmp/flux-abcdef") -> bool:
    return with_generated_table(spec, find_engine("embedded", {}), rundir) != spec


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"hosts": "node[1-2]", "exit_mode": "leader", "pedantic": True},
        {"setattrs": (), "broker_opts": ("-v", "-Sbroker.quorum=1")},
        {"setattrs": ("broker.quorum=0", "log-stderr-level=7")},
        {"conf": ("policy.limits.duration=1h",)},
    ],
    ids=str,
)
def test_launches_with_a_table(fields):
    assert has_table(SPEC._replace(**fields))


@pytest.mark.parametrize(
    "fields",
    [
        {"setattrs": ()},
        {"setattrs": ("broker.quorum=1", "broker.quorum=2")},
        {"setattrs": ("broker.quorum=many",)},
        {"setattrs": ("broker.quorum=1", "statedir=state")},
        {"setattrs": ("broker.quorum=1", "broker.boot-method=simple")},
        {"broker_opts": ("-cconf",)},
        {"broker_opts": ("-Shostlist=a,b",)},
        {"broker_opts": ("--unknown",)},
        {"conf": ("resource.exclude=0",)},
        {"conf": ("policy.toml",)},
        {"config_path": "conf"},
        {"rundir": "run"},
        {"wrap": ("env",)},
        {"cores": 4},
        {"recovery": True},
        {"test_options": ("test-pmi-clique",)},
        {"instance_name": "a"},
        {"hosts": "a,a"},
        {"hosts": "a_0,a_1"},
        {"hosts": f"a,{'b' * 50}.{'c' * 50}"},
    ],
    ids=str,
)
def test_launches_without_a_table(fields):
    assert not has_table(SPEC._replace(**fields))


def test_surroundings_without_a_table(monkeypatch):
    assert not has_table(SPEC, "/tmp/\udcff")
    with monkeypatch.context() as patch:
        patch.setenv("FLUX_CONF_DIR", "conf")
        assert not has_table(SPEC)
    monkeypatch.setattr(Engine, "lacks", lambda *_: True)
    assert not has_table(SPEC)
