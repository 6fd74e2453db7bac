"""Kernels and sandboxes without a system call: strace lets each newer one fail, and everything works nevertheless.

``python -m tests.robust.test_system_calls [CALL...]`` prints what becomes of each call: all that we make and that
Linux 3.10 did not have, unless some are named.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.robust.kill_rounds import BIN, MARK, Cell, play

LIMIT = 300
KILL_LIMIT = 30
"""Seconds. All is slow below strace."""

ERRORS = ("ENOSYS", "EPERM")
"""The kernel does not know the call; a container runtime that is older than the C library forbids it."""

NO_THREADS = ("clone3", "EPERM")
"""glibc looks for another way only if the error is ENOSYS."""

NEWER = (
    *("sched_setattr", "sched_getattr", "renameat2", "getrandom", "memfd_create", "execveat", "membarrier", "mlock2"),
    *("copy_file_range", "preadv2", "pwritev2", "statx", "rseq", "pidfd_send_signal", "pidfd_open", "clone3"),
    *("close_range", "openat2", "pidfd_getfd", "faccessat2", "epoll_pwait2", "futex_waitv"),
)
"""System calls that Linux has got since 3.10 and that a program may make without special rights."""

JOBS = "flux run -n2 echo two && flux run -o pty echo terminal && flux exec -r1 echo one && flux getattr size"
OUTPUT = "two\ntwo\nterminal\none\n2\n"
TEST = """
import pytest_flux

shared = pytest_flux.flux_instance(shared=True)

def test_own(flux_instance):
    assert flux_instance.run("flux run echo hi").stdout == "hi\\n"

def test_shared(shared):
    assert shared.submit(["true"]).result().returncode == 0
"""

SENTENCE = r"ERROR: cannot start threads, but pytest-xdist .*\n+"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.tools,
    pytest.mark.skipif(shutil.which("strace") is None, reason="no strace on PATH"),
]


@contextmanager
def programs(directory: Path, *how: str) -> Iterator[tuple[str, Path]]:
    """A directory with ``flux-start`` and ``pytest`` that run below strace, and its log."""
    with tempfile.TemporaryDirectory(dir=directory, prefix="b") as place:
        log = Path(place, "log")
        for name in ("flux-start", "pytest"):
            path = Path(place, name)
            # The tracer is neither parent of the program (-D) nor one of the processes that are looked for.
            path.write_text(
                f'#!/bin/sh\nmark=${MARK}; unset {MARK}\nexec strace -D -f -qq -A -o {log} -E "{MARK}=$mark"'
                f' {" ".join(how)} {BIN}/{name} "$@"\n'
            )
            path.chmod(0o755)
        yield place, log


def run(directory: Path, place: str, *, threads: bool = True) -> list[str]:
    """Run jobs, then tests in workers, then kill an instance. Return what went wrong.

    Workers need threads. Without threads, pytest must say so in one sentence.
    """
    environ = {name: value for name, value in os.environ.items() if not name.startswith(("FLUX_", "PYTEST_", "COV_"))}
    with tempfile.TemporaryDirectory(dir=directory, prefix="r") as tmpdir:
        environ |= {"TMPDIR": tmpdir, "PATH": f"{BIN}:{environ['PATH']}"}

        def complete(*command: str) -> subprocess.CompletedProcess[str]:
            return subprocess.run(
                command, env=environ, cwd=directory, capture_output=True, text=True, timeout=LIMIT, check=False
            )

        done = complete(f"{place}/flux-start", "--broker=embedded", "-s2", "sh", "-c", JOBS)
        wrong = [] if (done.returncode, done.stdout) == (0, OUTPUT) else [f"jobs: {done.stdout!r} {done.stderr}"]
        (directory / "test_it.py").write_text(TEST)
        done = complete(
            *(f"{place}/pytest", "-q", "-n2", f"--basetemp={directory}/t", "--flux-broker=embedded"),
            *("-p", "no:cacheprovider", "-p", "no:randomly", "test_it.py"),
        )
        if not ("2 passed" in done.stdout if threads else re.fullmatch(SENTENCE, done.stderr)):
            wrong.append(f"tests: {done.stdout[-2000:]} {done.stderr[-2000:]}")
        wrong += [f"left: {name}" for name in os.listdir(tmpdir)]
    left = play(Cell("both", "plain"), str(directory), place, KILL_LIMIT)
    return wrong + [f"left after a kill: {thing}" for thing in left]


def test_no_threads(private_tmpdir: str) -> None:
    with programs(Path(private_tmpdir), "-e inject={}:error={}".format(*NO_THREADS)) as (place, _):
        assert run(Path(private_tmpdir), place, threads=False) == []


@pytest.mark.parametrize("error", ERRORS)
def test_jobs_and_tests_run_when_all_newer_system_calls_fail(error: str, private_tmpdir: str) -> None:
    """The exception is clone3 with EPERM, which is not injected because glibc then cannot create threads."""
    calls = ",".join(call for call in NEWER if (call, error) != NO_THREADS)
    with programs(Path(private_tmpdir), f"-e inject={calls}:error={error}") as (place, log):
        assert run(Path(private_tmpdir), place) == []
        assert "INJECTED" in log.read_text()


def calls_made(directory: Path) -> list[str]:
    """Those of the newer calls that we make."""
    with programs(directory, f"-e trace={','.join(NEWER)}") as (place, log):
        assert run(directory, place) == []
        return sorted(set(re.findall(r"^\d+ (\w+)\(", log.read_text(), re.MULTILINE)))


def main() -> int:
    """Print the table."""
    counts: Counter[str] = Counter()
    with tempfile.TemporaryDirectory(prefix="s") as directory:
        for call in sys.argv[1:] or calls_made(Path(directory)):
            for error in ERRORS:
                threads = (call, error) != NO_THREADS
                with programs(Path(directory), f"-e inject={call}:error={error}") as (place, log):
                    wrong = run(Path(directory), place, threads=threads)
                    failed = log.read_text().count("INJECTED")
                result = "problem" if wrong else "not called" if not failed else "by a fallback"
                if not wrong and not threads:
                    result = "jobs by a fallback, workers with a sentence"
                counts[result] += 1
                print(f"{call:20} {error:8} {failed:6} times  {result}", *wrong, sep="\n    ", flush=True)
    print(*(f"{result}: {count}" for result, count in counts.items()), sep=", ")
    return int(bool(counts["problem"]))


if __name__ == "__main__":
    sys.exit(main())
