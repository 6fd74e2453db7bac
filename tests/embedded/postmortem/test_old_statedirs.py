"""A statedir stays readable by the release of flux-core that wrote it."""

import json
import shutil
import sqlite3
import subprocess
from contextlib import closing

import pytest

import pytest_flux
from pytest_flux.launcher.command import broker_argv
from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.requirements import falls_back
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.storage.content_sqlite import SqliteBacking, checkpoint_tables, replace_database
from pytest_flux.storage.salvage import _salvage
from tests.embedded.postmortem.instances import shell
from tests.embedded.postmortem.old_databases import RECORDED, age


@pytest.fixture
def database(tmp_path):
    path = tmp_path / "odd ?#% name" / "content.sqlite"
    path.parent.mkdir()
    shutil.copyfile(RECORDED / "content.sqlite", path)
    return path


def old_checkpoint(database):
    with closing(sqlite3.connect(database)) as connection:
        ((value,),) = connection.execute("SELECT value FROM checkpt WHERE key = 'kvs-primary'")
    return json.loads(value)


def test_the_old_table_has_every_checkpoint_and_the_last_word(database):
    age(database)
    with closing(SqliteBacking(str(database), volatile=False, tentative=True)) as backing:
        backing.put_checkpoint(1)
    assert old_checkpoint(database) == 1
    with closing(SqliteBacking(str(database), volatile=False)) as backing:
        backing.renew_checkpoint(2)
        backing.renew_checkpoint(3)
    assert old_checkpoint(database) == 3
    with closing(sqlite3.connect(database)) as connection, connection:
        connection.execute("UPDATE checkpt SET value = '4'")
    with closing(SqliteBacking(str(database), volatile=False)) as backing:
        assert backing.checkpoints()[:-1] == [4, 3, 1]


@pytest.mark.parametrize("is_old", [False, True])
def test_restoring_an_archive_keeps_the_format(database, is_old):
    if is_old:
        age(database)
    with replace_database(str(database), f"{database}.restore") as backing:
        backing.put_checkpoint(1)
    assert ("checkpt" in checkpoint_tables(str(database))) == is_old


@pytest.mark.parametrize("way", ["recovery", "setattr", "broker-opts"])
def test_an_old_broker_gets_no_statedir_that_it_would_take_for_empty(database, way, monkeypatch):
    state = str(database.parent)
    spec = {
        "recovery": LaunchSpec(recovery=True, recovery_target=state),
        "setattr": LaunchSpec(setattrs=(f"statedir={state}",)),
        "broker-opts": LaunchSpec(broker_opts=("-S", f"statedir={state}")),
    }[way]
    engine = Engine("system", "/old/flux-broker", {})
    monkeypatch.setattr(Engine, "release", lambda *_: (0, 77, 0))
    assert not falls_back(spec, engine, {})
    monkeypatch.setattr(Engine, "release", lambda *_: (0, 76, 0))
    assert falls_back(spec, engine, {})
    with pytest.raises(LaunchError, match=r"needs flux-core 0\.77"):
        broker_argv(spec, engine, None, "")
    assert list(database.parent.iterdir()) == [database]
    age(database)
    assert not falls_back(spec, engine, {})


def test_an_old_broker_gets_no_linked_database_whose_checkpoint_is_in_the_log(tmp_path, monkeypatch):
    for name in ("live", "store", "state"):
        (tmp_path / name).mkdir()
    script = "flux kvs put --sync a=1 && cp live/content.sqlite* store"
    assert shell("-s1", "-Sstatedir=live", script=script, cwd=tmp_path).code == 0
    (tmp_path / "state/content.sqlite").symlink_to("../store/content.sqlite")
    monkeypatch.setattr(Engine, "release", lambda *_: (0, 76, 0))
    spec = LaunchSpec(setattrs=(f"statedir={tmp_path}/state",))
    with pytest.raises(LaunchError, match=r"needs flux-core 0\.77"):
        broker_argv(spec, Engine("system", "/old/flux-broker", {}), None, "")


def test_an_old_database_can_be_salvaged(database):
    age(database)
    _salvage(str(database), "old")
    with pytest_flux.open_dump(database.parent) as dump:
        assert len(dump.jobs()) == 7


def test_inspecting_a_copy_leaves_the_link_to_the_next_restore(database):
    state = database.parent
    assert shell("-s1", "-Sstatedir=.", "-Scontent.dump=auto", script="true", cwd=state).code == 0
    assert shell("-s1", "--recovery=.", "-Scontent.restore=auto", script="true", cwd=state).code == 0
    assert (state / "dump" / "RESTORE").exists()


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.parametrize(
    "options", [("-s1", "--recovery=.", "--recovery-in-place"), ("-s2", "-Sstatedir=.")], ids=["repair", "restart"]
)
def test_flux_core_restarts_after_our_changes(system_flux, options, tmp_path):
    def real(script):
        command = [system_flux, "start", "-s2", f"-o,-Sstatedir={tmp_path}", "sh", "-ec", script]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout

    real("""
        flux run echo output; flux submit --urgency=0 true
        flux kvs put mine.good=1 mine.bad=2; flux resource drain 1 broken
    """)
    for script in ("flux kvs unlink mine.bad; flux submit --urgency=0 false", "flux kvs put mine.new=3"):
        done = shell(*options, script=script, cwd=tmp_path)
        assert done.code == 0, done.stderr
    found = real("""
        flux jobs -ano {name}:{status} | sort; flux job attach $(flux jobs -f completed -no {id})
        flux kvs ls mine; flux resource drain -no {ranks}:{reason}; flux run echo works
    """)
    assert found.split() == "echo:COMPLETED false:SCHED true:SCHED output good new 1:broken works".split()
