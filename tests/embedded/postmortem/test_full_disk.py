"""A statedir on a full disk: commits go on in memory, as in flux-core, and what was synced stays."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.embedded.postmortem.small_disk import disk, on_small_disk

__all__ = ["disk"]

FILL = """
flux kvs put --sync first=1
n=0
while head -c 600000 /dev/urandom | base64 -w0 | flux kvs put --raw k$n=- && test $n -lt 1000; do
  flux content flush || break
  n=$((n+1))
done
flux kvs put last=1; echo put $?
flux kvs put --sync last=1; echo sync $?
flux kvs get first
flux kvs get k1 | wc -c
"""


@pytest.mark.slow
@pytest.mark.parametrize("where", ["-Sstatedir={disk}/state", "--rundir={disk}/state"])
def test_only_a_sync_fails(disk: Path, where: str) -> None:
    done = on_small_disk(disk, f"$START {where.format(disk=disk)} sh -c '{FILL}'")
    assert done.stdout.splitlines() == ["put 0", "sync 1", "1", "800001"], done.stderr
    assert "flux_kvs_commit: No space left on device" in done.stderr
    assert "malformed" not in done.stderr
    assert done.returncode == (1 if "statedir" in where else 0)


@pytest.mark.slow
@pytest.mark.parametrize("removed", ["kvs content-sqlite content", "content-sqlite content kvs"])
def test_exit_code_is_1_if_rc3_cannot_flush_to_a_full_disk(disk: Path, removed: str) -> None:
    """The data loss is reported regardless of the order in which the modules are removed."""
    rc1 = "for name in content content-sqlite kvs; do flux module load $name; done"
    rc3 = f"for name in {removed}; do flux module remove $name; done"
    settings = f"-Sstatedir={disk}/state '-Sbroker.rc1_path={rc1}' '-Sbroker.rc3_path={rc3}'"
    done = on_small_disk(disk, f"$START {settings} sh -c 'cat /dev/zero >{disk}/ballast; flux kvs put a=1'")
    assert done.returncode == 1
    assert "content store: No space left on device" in done.stderr


@pytest.mark.slow
def test_data_saved_before_the_disk_filled_can_be_recovered(disk: Path) -> None:
    statedir = f"{disk}/state"
    look = "flux fsck && flux kvs get first"
    done = on_small_disk(
        disk, f"{{ $START -Sstatedir={statedir} sh -c '{FILL}'; $START --recovery={statedir} sh -c '{look}'; }}"
    )
    assert done.stdout.splitlines()[4:][-1] == "1", done.stderr
    assert done.returncode == 0
    assert "Total errors" not in done.stderr


@pytest.mark.slow
def test_it_goes_on_when_there_is_room_again(disk: Path) -> None:
    """A sync still fails, but the shutdown saves everything."""
    more = """
    rm {disk}/ballast
    flux kvs put --sync refused=1; echo sync $?
    flux kvs put late=1 && flux kvs put later=1 && flux run echo ran && flux kvs get first
    """
    script = f"head -c 5500000 /dev/zero >{disk}/ballast; $START -Sstatedir={disk}/state sh -c '{FILL}{more}'"
    again = f"$START -Sstatedir={disk}/state sh -c 'flux fsck && flux kvs get k1 late later | wc -c'"
    done = on_small_disk(disk, f"{{ {script.replace('{disk}', str(disk))} && {again}; }}", megabytes=8)
    assert done.returncode == 0, done.stderr
    lines = [line for line in done.stdout.splitlines() if "Checking" not in line]
    assert lines[4:] == ["sync 1", "ran", "1", "800005"]


@pytest.mark.slow
def test_a_recovery_that_does_not_fit_says_so(disk: Path) -> None:
    put = "head -c 4000000 /dev/urandom | flux kvs put -r a=-"
    save = f"mkdir saved && $START -Sstatedir=saved -Scontent.dump=dump.tar sh -c '{put}'"
    recover = f"for each in dump.tar saved; do $START --rundir={disk}/state --recovery=$each true; done"
    errors = on_small_disk(disk, f"{save} && {recover}").stderr
    assert "dump.tar: No space left on device" in errors
    assert "a copy of saved needs" in errors
    assert "choose another run directory" in errors
