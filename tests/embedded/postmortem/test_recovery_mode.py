"""Recovery mode itself: who gets in, what is said, what is not done."""

from __future__ import annotations

import io
import os
import pty
import subprocess
import tarfile
from pathlib import Path

import pytest

import pytest_flux
from tests.capabilities import read_terminal
from tests.embedded.postmortem.instances import EMBEDDED, RECORDED, shell
from tests.launcher.sessions import DEADLINE

LOOK = "flux resource list -n -o '{state} {nnodes}'; flux jobs -A -a -n -o '{id}' | wc -l"


@pytest.mark.slow
@pytest.mark.parametrize("change", ["flux kvs put a=2", "flux cancel --all", "flux queue disable -m repair"])
def test_a_change_is_discarded_or_kept_in_place(tmp_path: Path, change: str) -> None:
    def recover(script: str, *options: str):
        return shell("-s1", "--recovery=state", *options, script=script, cwd=tmp_path)

    look = "flux kvs get a; flux jobs -ano {status}; flux queue status"
    (tmp_path / "state").mkdir()
    shell("-s1", "-Sstatedir=state", script="flux kvs put a=1; flux submit --urgency=0 true", cwd=tmp_path)
    before = recover(look)
    changed = recover(f"{change} >&2; {look}")
    assert recover(look).stdout == before.stdout != changed.stdout
    recover(change, "--recovery-in-place")
    assert recover(look).stdout == changed.stdout


@pytest.mark.parametrize("options", [[], [f"--recovery={__file__}"]], ids=["no recovery", "file"])
def test_in_place_needs_a_statedir(tmp_path: Path, options: list[str]) -> None:
    done = shell("-s1", "--recovery-in-place", *options, script="true", cwd=tmp_path)
    assert done.code == 1
    assert "requires --recovery=STATEDIR" in done.stderr


@pytest.mark.slow
def test_peers_are_refused(tmp_path: Path) -> None:
    """Recovery of a configured instance creates no socket for its peers, which may be up, and needs no quorum."""
    (tmp_path / "cert").touch(mode=0o600)
    (tmp_path / "config.toml").write_text(
        f"""
        [bootstrap]
        curve_cert = "{tmp_path}/cert"
        default_bind = "ipc://{tmp_path}/%h"
        default_connect = "ipc://{tmp_path}/%h"
        hosts = [{{host = "fake[0-1]"}}]
        """
    )
    options = ["-c", "config.toml", "-Sbroker.boot-method=config", "-Shostname=fake0", f"--recovery={RECORDED}"]
    done = shell(*options, script=f"flux getattr size; flux getattr broker.quorum; {LOOK}; ls", cwd=tmp_path)
    assert (done.code, done.stderr) == (0, "")
    assert done.stdout.splitlines() == ["2", "1", "free 0", "allocated 0", "down 2", "7", "cert", "config.toml"]


@pytest.mark.slow
def test_flux_jobs_lists_jobs_of_other_users_in_recovery_only_on_request(tmp_path: Path) -> None:
    """The user who inspects a dump from a cluster usually has a different uid than the owners of its jobs."""
    shell("-s1", "-Scontent.dump=here.tar", script="flux run true; flux run false", cwd=tmp_path)
    ours, theirs = f'"userid":{os.getuid()},'.encode(), b'"userid":4711,'
    with tarfile.open(tmp_path / "here.tar") as here, tarfile.open(tmp_path / "there.tar", "w") as there:
        for member in here:
            file = here.extractfile(member) if member.isfile() else None
            data = file.read().replace(ours, theirs) if file is not None else b""
            member.size = len(data)
            there.addfile(member, io.BytesIO(data))
    done = shell("-s1", "--recovery=there.tar", script="flux jobs -a -n -o '{userid} {status}'", cwd=tmp_path)
    assert (done.code, done.stdout, done.stderr) == (0, "", "")
    portable = shell("-s1", "--recovery=there.tar", script="flux jobs -A -a -n -o '{userid} {status}'", cwd=tmp_path)
    assert (portable.stdout, portable.stderr) == ("4711 FAILED\n4711 COMPLETED\n", "")


@pytest.mark.slow
def test_more_brokers_than_there_were(tmp_path: Path) -> None:
    done = shell("-s3", f"--recovery={RECORDED}", script=LOOK, cwd=tmp_path)
    assert (done.code, done.stderr) == (0, "")
    assert done.stdout.splitlines() == ["free 0", "allocated 0", "down 2", "7"]


def test_rc1_may_fail(tmp_path: Path) -> None:
    command = [arg for arg in EMBEDDED.command("-s1", f"--recovery={RECORDED}", "sh", "-c", LOOK) if "rc1" not in arg]
    command.insert(4, "-Sbroker.rc1_path=echo not today >&2; exit 3")
    done = subprocess.run(
        command,
        cwd=tmp_path,
        env={**EMBEDDED.environ(), "PYTHONPATH": os.getcwd()},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=DEADLINE,
    )
    assert done.returncode == 0
    assert "rc1.0: not today" in done.stderr
    assert done.stdout.splitlines()[-1] == "7"


@pytest.mark.slow
def test_new_jobs_wait(tmp_path: Path) -> None:
    script = "flux submit true; flux jobs -n -o '{status_abbrev}'; flux cancel --all; flux jobs -n -o '{status}'"
    done = shell("-s1", f"--recovery={RECORDED}", script=script, cwd=tmp_path)
    assert done.code == 0
    assert done.stdout.splitlines()[1:] == ["S"]


@pytest.mark.slow
def test_a_job_that_was_running_during_the_dump_has_no_output(tmp_path: Path) -> None:
    """Its output was in the job's KVS namespace, which dumps omit. `flux job attach` fails instead of waiting."""
    script = "flux submit --wait-event=start sleep inf >id; flux dump -q here.tar; flux cancel --all"
    assert shell("-s1", script=script, cwd=tmp_path).code == 0
    done = shell("-s1", "--recovery=here.tar", script="flux job attach $(cat id)", cwd=tmp_path)
    assert done.code == 1
    assert "instance restarted while the job was running" in done.stderr
    with pytest_flux.open_dump(tmp_path / "here.tar") as dump:
        (job,) = dump.jobs()
        assert (job.status, job.stdout, job.log()) == ("RUN", b"", [])


@pytest.mark.slow
def test_an_interactive_shell_announces_recovery_mode(tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    process = subprocess.Popen(
        EMBEDDED.command("-s1", f"--recovery={RECORDED}"),
        cwd=tmp_path,
        # The shell is interactive, and would read the developer's start-up files.
        env={**EMBEDDED.environ(), "PYTHONPATH": os.getcwd(), "PS1": "$ ", "HOME": str(tmp_path)},
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        start_new_session=True,
    )
    os.close(theirs)
    os.write(ours, b"flux jobs -a -A -n -o '{name}' | head -1; exit\n")
    seen = b"".join(read_terminal(ours, lambda: process.poll() is not None))
    assert process.wait(DEADLINE) == 0
    os.close(ours)
    lines = seen.decode().splitlines()
    begin = lines.index("| Entering Flux recovery mode.")
    assert lines[begin - 1] == "+" + "-" * 53
    assert "| All resources will be offline during recovery." in lines
    assert "| statedir           changes will not be preserved" in lines
    assert "big" in lines[begin:]
