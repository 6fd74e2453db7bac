"""A recovery works on a copy of its statedir, on both kinds of broker."""

import os
import shlex
import subprocess

import pytest

import pytest_flux
from tests.embedded.postmortem.small_disk import disk, on_small_disk
from tests.integration import FLUX_START
from tests.launcher.sessions import DEADLINE

__all__ = ["disk"]

pytestmark = pytest.mark.slow

CHANGE = "flux job purge --force --num-limit=0 >&2 && flux submit --quiet true && flux kvs put --sync answer=0"
MODES = pytest.mark.parametrize("mode", [["-s1"], []], ids=["test mode", "normal mode"])


@pytest.fixture
def temporary(short_path):
    (path := short_path / "t").mkdir()
    return path


@pytest.fixture
def start(engine, tmp_path, temporary):
    def run(*words, cwd=tmp_path):
        return subprocess.run(
            [*FLUX_START, f"--broker={engine}", *words],
            cwd=cwd,
            env={**os.environ, "TMPDIR": str(temporary)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=4 * DEADLINE,
        )

    return run


@pytest.fixture
def state(start, tmp_path):
    (path := tmp_path / "state").mkdir()
    done = start("-s1", "-Sstatedir=state", "flux run true && flux kvs put answer=42")
    assert done.returncode == 0, done.stderr
    return path


def files_of(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


def saved_answer(path):
    with pytest_flux.open_dump(path) as dump:
        return dump.kvs.get("answer")


@MODES
def test_changes_and_automatic_dumps_stay_out_of_the_original(start, state, temporary, mode):
    before = files_of(state)
    done = start(*mode, "--recovery=state", "-Scontent.dump=auto", f"flux kvs get answer && {CHANGE}")
    assert (done.returncode, done.stdout.split()[0]) == (0, "42"), done.stderr
    assert "recovering a copy of state; changes are discarded without --recovery-in-place" in done.stderr
    assert files_of(state) == before
    assert saved_answer(state.parent / "dump" / "RESTORE") == b"0"
    assert list(temporary.iterdir()) == []


def test_the_library_works_on_a_copy_of_a_read_only_statedir(engine, state):
    before = files_of(state)
    (state / "content.sqlite").chmod(0o400)
    with pytest_flux.start(broker=engine, recovery=state) as flux:
        flux.run(CHANGE, check=True)
        assert f"recovering a copy of {state}" in flux.log
    assert files_of(state) == before


def test_in_place(start, state):
    done = start("-s1", "--recovery=state", "--recovery-in-place", CHANGE)
    assert "copy" not in done.stderr
    assert saved_answer(state) == b"0"


def test_no_automatic_dump_from_inside_the_original(start, state):
    before = files_of(state)
    done = start("-s1", "--recovery=.", "-Scontent.dump=auto", "true", cwd=state)
    assert done.returncode == 1
    assert "set content.dump to a path" in done.stderr
    assert start("-s1", "--recovery=.", "flux setattr content.dump auto", cwd=state).returncode == 0
    assert files_of(state) == before


def test_an_automatic_restore_keeps_its_link(start, state):
    look = ("-s1", "--recovery=state", "-Scontent.restore=auto", "flux kvs get answer")
    assert start(*look).stdout == "42\n"
    (state / "dump").mkdir()
    start("-s1", "flux kvs put answer=43 && flux dump state/dump/last.tgz")
    (state / "dump" / "RESTORE").symlink_to("last.tgz")
    before = files_of(state)
    assert start(*look).stdout == "43\n"
    assert files_of(state) == before


def test_a_killed_broker_leaves_no_copy(start, state, temporary):
    start("-s1", "--recovery=state", "kill -9 $(flux getattr broker.pid)")
    assert list(temporary.iterdir()) == []


@pytest.mark.usefixtures("disk")
def test_a_copy_that_does_not_fit(engine, state, temporary):
    """The check comes first: filling the disk would harm other programs."""
    with (state / "content.sqlite-wal").open("wb") as log:
        log.write(b"x" * (64 << 20))
    command = shlex.join([*FLUX_START, f"--broker={engine}", "-s1", f"--recovery={state}", "echo", "started"])
    path = shlex.quote(os.environ["PATH"])
    # The mount point must be short, because a TMPDIR that is too long for sockets is not used.
    done = on_small_disk(temporary, f"PATH={path} TMPDIR={temporary} {command}; echo $?; ls -A {temporary}")
    assert done.stdout == "1\nstate\n", done.stderr
    for text in ("needs 64.", "TMPDIR", "--recovery-in-place"):
        assert text in done.stderr
