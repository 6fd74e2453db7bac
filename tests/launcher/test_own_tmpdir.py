"""``--test-tmpdir`` gives an instance a TMPDIR that is removed with it."""

import os
import subprocess

import pytest

from tests.integration import FLUX_START
from tests.launcher.sessions import DEADLINE

pytestmark = pytest.mark.slow


@pytest.fixture
def start(engine, short_path):
    """Run flux-start with a TMPDIR that has one file, and check that it has only this file afterwards."""

    def run(*words):
        (short_path / "bystander").touch()
        done = subprocess.run(
            [*FLUX_START, f"--broker={engine}", "--test-tmpdir", *words],
            env={**os.environ, "TMPDIR": str(short_path)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=4 * DEADLINE,
        )
        assert os.listdir(short_path) == ["bystander"]
        return done

    return run


def test_all_temporary_files_are_in_the_new_directory(start, short_path):
    done = start("-s2", "printenv TMPDIR && flux exec -r1 mktemp && flux getattr rundir")
    tmpdir, *others = done.stdout.splitlines()
    assert tmpdir.startswith(f"{short_path}/flux-start-")
    assert [os.path.dirname(path) for path in others] == [tmpdir, tmpdir]


def test_the_directory_is_removed_after_a_killed_broker(start):
    assert start("-s1", "mktemp && kill -9 $(flux getattr broker.pid)").returncode == 137


def test_the_directory_is_removed_if_nothing_starts(start, tmp_path):
    done = start("-s1", f"--test-rundir={tmp_path}/missing", "true")
    assert done.returncode == 1
    assert "missing: No such file or directory" in done.stderr


def test_a_named_rundir_stays(start, tmp_path):
    assert start("-s1", f"--test-rundir={tmp_path}", 'touch "$(flux getattr rundir)/result"').returncode == 0
    assert (tmp_path / "result").exists()


def test_the_option_needs_test_mode(start):
    assert start("true").stderr == "flux-start: --test-tmpdir only works with --test-size\n"
