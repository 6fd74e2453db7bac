"""What we promise for each row, and which promises a played row has broken."""

from __future__ import annotations

import re
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import pytest_flux
from tests.endings.actor import EXIT_CODE
from tests.endings.rows import KILLS, SIGNALS, Row
from tests.endings.stage import Stage
from tests.launcher.rundirs import content
from tests.launcher.sessions import remove_if_empty
from tests.parity.differences import differs

CLEANUP_LIMIT = 10.0
"""How long, in seconds, the cleanup may continue after the launcher has exited."""


def broken_promises(stage: Stage, code: int) -> list[str]:
    """Judge a row whose launcher has exited with ``code``."""
    problems = list(_leftovers(stage))
    if code not in (codes := _exit_codes(stage)):
        problems.append(f"exit code {code}, expected one of {codes}")
    problems += _shutdown_problems(stage)
    if stage.users_files is not None and not problems:
        with pytest_flux.start(broker=stage.engine, rundir=stage.rundir) as flux:
            if list(flux.jobs) or flux.run(["flux", "kvs", "get", "saved"], check=False).returncode == 0:
                problems.append("the next instance does not start empty")
    return problems


def _exit_codes(stage: Stage) -> list[int]:
    row = stage.row
    if row.ending == "KILL-process":
        return [-signal.SIGKILL]
    if row.ending in SIGNALS:
        signum = signal.Signals[f"SIG{SIGNALS[row.ending][0]}"]
        if row.launcher == "pytest":
            return [pytest.ExitCode.INTERRUPTED if signum == signal.SIGINT else -signum]
        return [-signum if row.ending == "ctrl-c" else 128 + signum]
    if row.launcher == "pytest":
        return [pytest.ExitCode.TESTS_FAILED if row.ending in KILLS else pytest.ExitCode.OK]
    return [128 + signal.SIGKILL if row.ending in KILLS else EXIT_CODE]


def _is_killed(row: Row) -> bool:
    """Whether the instance may be killed. pytest takes it along if it dies, or is interrupted in a start or stop."""
    if row.launcher == "pytest" and row.ending in SIGNALS:
        return SIGNALS[row.ending][0] != "INT" or row.moment in ("starting", "stopping")
    return row.ending in KILLS


def _shutdown_problems(stage: Stage) -> Iterator[str]:
    row = stage.row
    if _is_killed(row):
        if row.ending == "exit-timeout" and row.launcher == "flux-start" and row.moment != "starting":
            yield from _unless("Exit timeout: killed rank 0" in stage.output, "the exit timer has not expired")
        return
    target = SIGNALS[row.ending][1] if row.ending in SIGNALS else ""
    # The instances of pytest are not in its process group.
    reaches_leader = target == "all" or (target == "group" and row.launcher == "flux-start")
    if row.moment == "stopping" and reaches_leader and stage.engine == "system":
        return
    killed = set(re.findall(r"killed rank (\S+)", stage.output))
    if stage.engine == "system" and row.moment == "starting" and not stage.has("ready"):
        # flux-core's rc3 can hang on rank 0 if the instance has never run, as it does under `flux start`. A lost
        # signal would leave rank 1 running too.
        killed.discard("0")
    yield from _unless(not killed, "brokers were killed")
    if row.moment == "starting":
        return
    yield from _dump_problems(stage, has_ended_jobs=target != "all")
    if target == "all":
        return
    if row.launcher == "flux-start":
        hangups = len((stage.work / "hangups").read_text()) if stage.has("hangups") else 0
        expected = int(row.ending != "exit" and row.moment != "stopping")
        yield from _unless(hangups == expected, f"the command got SIGHUP {hangups} times, expected {expected}")
    if row.moment == "job":
        yield from _unless(stage.has("handled-0") and stage.has("handled-1"), "a task could not handle SIGTERM")
    if row.moment == "stopping" and not reaches_leader:
        yield from _unless(stage.has("cleaned-up"), "the cleanup was aborted")


def _dump_problems(stage: Stage, *, has_ended_jobs: bool) -> Iterator[str]:
    if not stage.has("dump.tar"):
        yield "no dump"
        return
    with pytest_flux.open_dump(stage.work / "dump.tar") as dump:
        yield from _unless("saved" in dump.kvs, "the dump lacks a key")
        states = [job.state for job in dump.jobs()]
    yield from _unless(len(states) == (stage.row.moment in ("job", "nested")), f"the dump has {len(states)} jobs")
    if has_ended_jobs:
        yield from _unless(set(states) <= {"INACTIVE"}, f"the dump has an active job: {states}")


def _leftovers(stage: Stage) -> list[str]:
    deadline = time.monotonic() + CLEANUP_LIMIT
    while (left := [*map(repr, stage.processes()), *_files(stage)]) and time.monotonic() < deadline:
        time.sleep(0.05)
    return [f"left or changed: {thing}" for thing in left]


def _files(stage: Stage) -> list[str]:
    try:
        files = [path for path in stage.tmpdir.iterdir() if not _is_excused(stage, path)]
        if stage.users_files is not None:
            changes = content(stage.rundir).items() ^ stage.users_files.items()
            files += sorted({stage.rundir / name for name, _ in changes})
        elif stage.rundir is not None and stage.rundir.exists():
            files.append(stage.rundir)
    except FileNotFoundError as error:
        # The cleanup is still running.
        return [error.filename]
    return list(map(str, files))


def _is_excused(stage: Stage, path: Path) -> bool:
    """Whether this is an empty directory that may stay (docs/architecture/ownership.rst). If so, remove it."""
    # A nested broker was killed between deleting the link that proves the directory ours, and the directory itself.
    is_nested = path in stage.nested_rundirs and _is_killed(stage.row)
    return (is_nested or _may_be_untold_statedir(stage, path)) and not stage.processes() and remove_if_empty(path)


def _may_be_untold_statedir(stage: Stage, path: Path) -> bool:
    """Whether this may be the statedir of a real rank 0 that was killed before it could tell the name."""
    if differs(stage.engine, "a killed broker leaves no statedir") or not re.fullmatch(r"flux-\w{6}", path.name):
        return False
    return stage.row.moment == "starting"


def _unless(is_kept: bool, problem: str) -> list[str]:
    return [] if is_kept else [problem]
