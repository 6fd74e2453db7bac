"""Recovery in place writes to the statedir only if the user changes something."""

import errno
import json
import os
import shutil
import sqlite3
from contextlib import closing

import pytest

import pytest_flux
from pytest_flux.storage.content_sqlite import SqliteBacking
from tests.embedded.postmortem.instances import shell
from tests.embedded.postmortem.old_databases import age

QUEUES = "--conf=queues.batch={}"


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    directory = tmp_path_factory.mktemp("original")
    script = """
        flux kvs put --sync early=1
        flux submit -q batch true; flux queue disable -m repair -q batch
    """
    assert shell("-s1", "-Sstatedir=.", QUEUES, script=script, cwd=directory).code == 0
    return directory


@pytest.fixture
def state(original, tmp_path):
    return shutil.copytree(original, tmp_path / "state")


def in_place(state, script, *options):
    return shell("-s1", "--recovery=state", "--recovery-in-place", *options, script=script, cwd=state.parent)


def files_of(state):
    return {path.name: path.read_bytes() for path in state.iterdir()}


@pytest.mark.slow
@pytest.mark.parametrize("is_old", [False, True], ids=["current schema", "old schema"])
def test_reading_writes_nothing(state, is_old):
    if is_old:
        age(state / "content.sqlite")
    before = files_of(state)
    script = "flux jobs -no {status} && flux resource list && flux fsck && flux dump -q --no-cache dump.tar"
    done = in_place(state, script, '--conf=kvs.checkpoint-period="0.01s"')
    assert (done.code, done.stdout.split()[0]) == (0, "SCHED")
    assert files_of(state) == before


def test_a_repair_without_the_configuration_keeps_the_states_of_queues(state):
    assert in_place(state, "flux kvs unlink early").code == 0
    done = in_place(state, "flux queue status; flux kvs ls; flux fsck", QUEUES)
    assert done.code == 0
    assert "disabled: repair" in done.stdout
    assert "early" not in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "options"),
    [
        ("true", ["-Sbroker.rc1_path=flux kvs put new=1"]),
        ("flux kvs put --sync new=1; kill -9 $(flux getattr broker.pid)", []),
    ],
    ids=["in rc1", "before a crash"],
)
def test_a_change_is_kept(state, script, options):
    in_place(state, script, *options)
    with pytest_flux.open_dump(state) as dump:
        assert (dump.kvs.get("new"), len(dump.jobs()), dump.problems) == (b"1", 1, [])


def damage_newest_checkpoint(state):
    with closing(sqlite3.connect(state / "content.sqlite")) as database, database:
        (newest,) = database.execute("SELECT value FROM checkpt_v2 ORDER BY id DESC LIMIT 1").fetchone()
        digest = json.loads(newest)["rootref"].removeprefix("sha1-")
        database.execute("DELETE FROM objects WHERE lower(hex(hash)) = ?", (digest,))


@pytest.mark.slow
@pytest.mark.parametrize("rc1", [[], ["-Sbroker.rc1_path=flux modprobe load kvs"]], ids=["built in", "own rc1"])
def test_a_restart_refuses_a_damaged_checkpoint(state, rc1):
    damage_newest_checkpoint(state)
    before = files_of(state)
    rejected = shell("-s1", "-Sstatedir=.", "-Scontent.dump=auto", *rc1, script="echo started", cwd=state)
    assert (rejected.code, rejected.stdout) == (1, "")
    assert "--recovery-rollback" in rejected.stderr
    assert files_of(state) == before


@pytest.mark.slow
def test_a_rollback_must_be_requested(state):
    damage_newest_checkpoint(state)
    before = files_of(state)
    rejected = in_place(state, "flux kvs ls")
    assert (rejected.code, rejected.stdout) == (1, "")
    assert "--recovery-rollback" in rejected.stderr
    assert files_of(state) == before
    assert "starting from the older checkpoint" in in_place(state, "true", "--recovery-rollback").stderr
    assert in_place(state, "flux kvs get early") == (0, "1\n", "")


def test_a_rollback_needs_recovery_in_place(state):
    done = shell("-s1", "--recovery=.", "--recovery-rollback", script="true", cwd=state)
    assert done.code == 1
    assert "requires --recovery-in-place" in done.stderr


def test_no_checkpoint_follows_the_loss_of_tentative_blobs(state):
    before = files_of(state)
    with closing(SqliteBacking(str(state / "content.sqlite"), volatile=False, tentative=True)) as backing:
        backing.store([(b"a" * 20, b"small")])
        backing._query("PRAGMA max_page_count=1")
        with pytest.raises(pytest_flux.FluxError) as full:
            backing.store([(b"b" * 20, os.urandom(1 << 20))])
        assert full.value.errno == errno.ENOSPC
        with pytest.raises(pytest_flux.FluxError, match="is unchanged, because a write failed"):
            backing.put_checkpoint({})
    assert files_of(state) == before
