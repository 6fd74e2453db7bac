"""`flux-start` and ``open_dump()`` say why a badly copied statedir is empty, and open a linked one whole."""

import shutil
import subprocess
import sys
import tarfile

import pytest

import pytest_flux
from tests.embedded.postmortem.instances import RECORDED
from tests.findings.support import recorded

pytestmark = pytest.mark.slow


@pytest.fixture
def copies(tmp_path):
    """Copies of the statedir of a running instance, whose tables are still in the log."""
    with pytest_flux.start(broker="embedded", statedir=tmp_path / "state") as flux:
        flux.run("flux kvs put --sync answer=42", check=True)
        for name, files in [("whole", "content.sqlite content.sqlite-wal"), ("without-log", "content.sqlite")]:
            (tmp_path / name).mkdir()
            for file in files.split():
                shutil.copy(tmp_path / "state" / file, tmp_path / name)
    with tarfile.open(tmp_path / "packed.tgz", "w:gz") as archive:
        archive.add(tmp_path / "state", "state")
    return tmp_path


def recover(broker, path, *options):
    """Return the exit code and the warnings about damage."""
    command = [sys.executable, "-m", "pytest_flux", f"--broker={broker}", *options, f"--recovery={path}", "exit 7"]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=90)
    return done.returncode, [line for line in done.stderr.splitlines() if "may be missing" in line]


@pytest.mark.parametrize("mode", [["-s1"], []], ids=["test mode", "normal mode"])
@pytest.mark.parametrize(("name", "remedy"), [("packed.tgz", "unpack it"), ("without-log", "content.sqlite-wal")])
def test_flux_start_opens_a_bad_copy_only_on_request(engine, copies, mode, name, remedy):
    assert recover(engine, copies / name, "-X", *mode) == (0, [])
    status, [error] = recover(engine, copies / name, *mode)
    assert (status, "--allow-damaged" in error) == (1, True)
    status, [warning] = recover(engine, copies / name, "--allow-damaged", *mode)
    assert status == 7
    assert warning.startswith(f"flux-start: Warning: jobs and keys may be missing from {copies / name}")
    assert remedy in warning


def test_flux_start_rejects_truncated_and_empty_files(copies):
    (copies / "truncated.tar").write_bytes(RECORDED.read_bytes()[:5000])
    (copies / "state" / "content.sqlite").write_bytes(b"")
    assert recover("embedded", copies / "whole", "-s1") == (7, [])
    for name, damage in (("truncated.tar", "truncated"), ("state", "empty")):
        status, [error] = recover("embedded", copies / name, "-s1")
        assert (status, f"is {damage}" in error) == (1, True)
    command = [sys.executable, "-m", "pytest_flux", "--broker=embedded", "-s1", "-Sstatedir=state", "true"]
    done = subprocess.run(command, cwd=copies, capture_output=True, text=True, timeout=90)
    assert (done.returncode, "the database is empty" in done.stderr) == (1, True)


def test_the_flux_command_only_warns(copies):
    (copies / "empty.tar").touch()
    with pytest_flux.start(broker="embedded") as flux:
        done = flux.run("flux start -s1 --recovery=empty.tar true", cwd=copies)
    assert (done.returncode, "the archive is empty" in done.stderr) == (0, True)


def test_open_dump_names_the_packed_statedir(copies):
    with pytest_flux.open_dump(copies / "packed.tgz") as dump:
        [problem] = dump.problems
    assert "a statedir, not a dump; unpack it" in problem


@pytest.mark.parametrize("place", ["whole", "linked"], ids=["beside the target", "beside the link"])
def test_the_log_of_a_linked_database_is_read(copies, place):
    (linked := copies / "linked").mkdir()
    (linked / "content.sqlite").symlink_to("../whole/content.sqlite")
    (copies / "whole" / "content.sqlite-wal").rename(copies / place / "content.sqlite-wal")
    with pytest_flux.open_dump(linked) as dump:
        assert (dump.kvs.get_text("answer"), dump.problems) == ("42", [])
    with recorded() as found, pytest_flux.start(broker="embedded", recovery=linked) as flux:
        assert flux.kvs.get_text("answer") == "42"
    assert "state-damaged" not in [each.code for each in found]
