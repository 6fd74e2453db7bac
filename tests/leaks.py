"""A pytest plugin that fails a test which leaves something behind, and names what it left.

Processes, descriptors and environment of the test process, and ``flux-*`` directories, are compared before and after
each test, and once more around the whole session, for what fixtures of a wider scope own. Listening UNIX sockets are
leaks if they were bound in between.
"""

from __future__ import annotations

import contextlib
import errno
import gc
import os
import re
import shutil
import socket
import stat
import tempfile
import time
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import psutil
import pytest

from pytest_flux.launcher import forkserver
from pytest_flux.plugin.instances.run import pytest_flux_after_last_test as await_stops
from pytest_flux.plugin.instances.sharing.command import command_of
from pytest_flux.plugin.session.ticker import ticker
from pytest_flux.system import unpatched
from pytest_flux.system.process_table import descendants, environment_of

TOKEN = f"PYTEST_FLUX_TEST_PROCESS_{os.getpid()}"
"""The variable by which we know our descendants after their parents are gone.

One name for each test process: the processes of an inner session carry that of the outer session too.
"""

GRACE = 5.0
"""How long, in seconds, a process that is not our child may take to end: nobody can have waited for it."""

SHARED_DIRECTORIES = ("/tmp", "/var/tmp") if os.environ.keys() & {"CI", "PYTEST_XDIST_WORKER"} == {"CI"} else ()
"""Where instances must not appear either. Looked at only where nobody else starts any at the same time.

Workers of pytest-xdist would see each other's; who controls them looks when all are done.
"""

_DESCRIPTORS = "/proc/self/fd" if os.path.isdir("/proc/self/fd") else "/dev/fd"
_UNIX_SOCKETS = "/proc/net/unix"
_ACCEPTS_CONNECTIONS = 0x10000
"""Linux's __SO_ACCEPTCON, in the column "Flags" of /proc/net/unix."""

# Files of the test tools themselves, which they open when they first have something to write.
_TOOLS = re.compile(r"/\.coverage|/\.hypothesis/|/\.pytest_cache/")

# flux-core keeps these for five seconds after a submission.
_INGEST_WORKER = re.compile(r"/flux-job-(validator|frobnicator)\.py$")


class Snapshot(NamedTuple):
    """What there is at one moment, each by the name that the system knows it under."""

    processes: frozenset[int]
    descriptors: frozenset[int]
    directories: frozenset[str]
    environ: dict[str, str]
    time: float


def take_snapshot() -> Snapshot:
    """What there is now."""
    return Snapshot(
        frozenset(psutil.pids()), _open_descriptors(), _flux_directories(), _environ(), unpatched.time.time()
    )


def find_leaks(before: Snapshot, places: tuple[str, ...]) -> list[str]:
    """One line for each thing of ours that has appeared since ``before``. Processes among them are killed.

    ``places`` are the directories in which sockets are ours.
    """
    leaks = _leaked_processes(before.processes)
    if _open_descriptors() - before.descriptors:
        gc.collect()  # an exception that the test caught may hold its objects in a cycle
        ticker.stop()  # the watch for stuck tests may be connected to an instance right now
        leaks += _leaked_descriptors(_open_descriptors() - before.descriptors)
    leaks += [f"directory {path}" for path in sorted(_flux_directories() - before.directories)]
    leaks += [f"listening socket {path}" for path in sorted(_leaked_sockets(before, places))]
    leaks += [f"environment variable {name}" for name in sorted(_restore_environ(before.environ))]
    return leaks


def _environ() -> dict[str, str]:
    # pytest changes this one while a test runs.
    return {name: value for name, value in os.environ.items() if name != "PYTEST_CURRENT_TEST"}


def _restore_environ(before: dict[str, str]) -> set[str]:
    """Put the environment back, which all later tests and their programs inherit, and return what had changed."""
    after = _environ()
    changed = {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}
    for name in changed:
        if name in before:
            os.environ[name] = before[name]
        else:
            del os.environ[name]
    return changed


def _leaked_processes(before: frozenset[int]) -> list[str]:
    ours = find_our_processes(pid for pid in psutil.pids() if pid not in before)
    # A child of the test process is the test's to wait for, the more distant ones end when they can. In a container,
    # the test process may be process 1, whose children are all orphans, too.
    children = [process for process in ours if _parent(process) == os.getpid() != 1]
    others = [process for process in ours if process not in children and not _is_spare(process, before)]
    # One that was forked a moment ago may not have its name yet.
    leaked = children + [process for process in wait_for_end(others, GRACE) if not _is_spare(process, before)]
    # One that ends while it is looked at has ended by itself.
    leaks = [description for process in leaked if (description := _describe_process(process))]
    for process in leaked:
        with contextlib.suppress(psutil.Error):
            process.kill()
    psutil.wait_procs(children, timeout=GRACE)
    return leaks


def _is_spare(process: psutil.Process, before: frozenset[int]) -> bool:
    """Whether a broker that was there before keeps this process, which has no task, for its next job."""
    try:
        is_helper = process.name() == "flux-shell" or any(map(_INGEST_WORKER.search, process.cmdline()))
        return is_helper and process.ppid() in before and not descendants(process.pid)
    except psutil.Error:
        return False


def wait_for_end(processes: list[psutil.Process], seconds: float) -> list[psutil.Process]:
    """Wait for processes that are not our children, and return those that still run after ``seconds``.

    A zombie has ended. psutil waits until it is collected too, and not every process 1 is quick at that.
    """
    deadline = time.monotonic() + seconds
    while True:
        processes = [process for process in processes if process.is_running() and not _has_ended(process)]
        if not processes or time.monotonic() > deadline:
            return processes
        time.sleep(0.005)


def find_our_processes(pids: Iterable[int]) -> list[psutil.Process]:
    """Those that descend from us: by parentage, or by the environment where the parents are gone."""
    ours: dict[int, psutil.Process] = {}
    for pid in sorted(pids):  # parents first, nearly always
        with contextlib.suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            parent = process.ppid()
            if parent == os.getpid() or parent in ours or f"{TOKEN}=".encode() in environment_of(pid):
                ours[pid] = process
    return list(ours.values())


def _parent(process: psutil.Process) -> int:
    try:
        return process.ppid()
    except psutil.Error:
        return 0


def _has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    except psutil.NoSuchProcess:
        return True


def _describe_process(process: psutil.Process) -> str:
    """Nothing if it is gone. One that its parent is collecting at this moment is "dead" for an instant."""
    try:
        status = process.status()
        command = process.name() if status == psutil.STATUS_ZOMBIE else " ".join(process.cmdline())
        ended = psutil.STATUS_DEAD in (status, process.status())
        return "" if ended else f"process {process.pid} ({command}), {status}, child of {process.ppid()}"
    except psutil.Error:
        return ""


def _open_descriptors() -> frozenset[int]:
    return frozenset(filter(_is_open, map(int, os.listdir(_DESCRIPTORS))))


def _is_open(descriptor: int) -> bool:
    try:
        os.fstat(descriptor)  # the one by which the directory was listed is closed by now
    except OSError:
        return False
    return True


def _leaked_descriptors(descriptors: Iterable[int]) -> list[str]:
    named = [(descriptor, _describe_descriptor(descriptor)) for descriptor in sorted(descriptors)]
    return [f"descriptor {descriptor} ({name})" for descriptor, name in named if not _TOOLS.search(name)]


def _describe_descriptor(descriptor: int) -> str:
    try:
        return os.readlink(f"{_DESCRIPTORS}/{descriptor}")
    except OSError:
        return stat.filemode(os.fstat(descriptor).st_mode)


def _flux_directories() -> frozenset[str]:
    # A directory for all users and runs is looked at only with SHARED_DIRECTORIES: our sessions have their own.
    private = {tempfile.gettempdir()} - {"/tmp", "/var/tmp"}
    found = set()
    for place in private.union(SHARED_DIRECTORIES):
        with contextlib.suppress(OSError), os.scandir(place) as entries:
            for entry in entries:
                if entry.name.startswith("flux-") and entry.stat(follow_symlinks=False).st_uid == os.getuid():
                    found.add(entry.path)
    return frozenset(found)


_BEFORE = _flux_directories()


def _leaked_sockets(before: Snapshot, places: tuple[str, ...]) -> set[str]:
    """The system's table only yields candidates, which need further proof.

    Two readings cannot be compared, because Linux skips rows while other sockets come and go. And the table also
    lists the sockets of other mount namespaces, where the same path is another file.
    """
    leaked = set()
    # Merge several readings, so that a skipped row does not hide a leak.
    candidates = {row for _ in range(3) for row in listening_sockets(places).items()}
    for inode, path in candidates:
        try:
            is_leaked = os.stat(path).st_mtime > before.time and _accepts_connections(path)
        except OSError:
            is_leaked = any(_holds_socket(pid, inode) for pid in set(psutil.pids()) - before.processes)
        if is_leaked:
            leaked.add(path)
    return leaked


def _accepts_connections(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        client.setblocking(False)
        return client.connect_ex(path) not in (errno.ECONNREFUSED, errno.ENOENT)


def _holds_socket(pid: int, inode: int) -> bool:
    """Whether a process is in our mount namespace, and has this socket open."""
    try:
        if not os.path.samefile(f"/proc/{pid}/ns/mnt", "/proc/self/ns/mnt"):
            return False
        return any(os.readlink(f"/proc/{pid}/fd/{fd}") == f"socket:[{inode}]" for fd in os.listdir(f"/proc/{pid}/fd"))
    except OSError:
        return False


def listening_sockets(places: tuple[str, ...]) -> dict[int, str]:
    """The paths of the listening sockets below ``places``, by inode, as far as the system tells."""
    if not os.path.exists(_UNIX_SOCKETS):
        return {}
    prefixes = (*places, *(f"{place}/flux-" for place in SHARED_DIRECTORIES))
    found = {}
    with open(_UNIX_SOCKETS, encoding="utf-8", errors="surrogateescape") as table:
        for line in table:
            fields = line.split(maxsplit=7)  # number, references, protocol, flags, type, state, inode, path
            if len(fields) == 8 and fields[7].startswith(prefixes) and int(fields[3], 16) & _ACCEPTS_CONNECTIONS:
                found[int(fields[6])] = fields[7].rstrip("\n")
    return found


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_sessionfinish(session: pytest.Session) -> Iterator[None]:
    """Fail the session for directories that its workers have left where they cannot look."""
    yield
    leaks = sorted(_flux_directories() - _BEFORE) if session.config.getoption("numprocesses", None) else []
    if leaks:
        print("\nthe session left behind:", *leaks, sep="\n  ")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture(scope="session", autouse=True)
def private_tmpdir() -> Iterator[str]:
    """A TMPDIR of this session's own, short enough for sockets: what appears in it is known to be ours."""
    outer = tempfile.gettempdir()
    # Instances would avoid a long one, where we could not find their leaks. tests/machines/ covers such paths.
    parent = os.path.realpath(outer)
    path = tempfile.mkdtemp(prefix="pf-", dir=parent if len(os.fsencode(parent)) <= 20 else "/tmp")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TMPDIR", path)
        patch.setattr(tempfile, "tempdir", path)
        # pytest keeps the files of failed tests where it always does.
        patch.setenv("PYTEST_DEBUG_TEMPROOT", os.environ.get("PYTEST_DEBUG_TEMPROOT", outer))
        patch.setenv(TOKEN, "1")
        yield path
    shutil.rmtree(path)


@pytest.fixture(scope="session")
def socket_places(private_tmpdir: str, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """The directories below which a socket is ours."""
    return private_tmpdir, str(tmp_path_factory.getbasetemp())


@pytest.fixture(scope="session", autouse=True)
def no_leaks_of_the_session(socket_places: tuple[str, ...], request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail the last test if the session as a whole leaves something behind."""
    # The server that instances are forked from serves the whole run: it is there before the first test, for all of
    # them to find, and the plugin ends it after the last.
    forkserver.keep()
    forkserver.current()
    # So does the `flux` command, with the pipe to its sweeper.
    command_of(request.config)
    before = take_snapshot()
    yield
    await_stops(request.config)
    _fail_for(find_leaks(before, socket_places), "the session")


@pytest.fixture(autouse=True)
def no_leaks(socket_places: tuple[str, ...], request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail the test if it leaves something behind."""
    before = take_snapshot()
    yield
    # The plugin stops instances while the next test runs; here that test would be blamed for them.
    await_stops(request.config)
    _fail_for(find_leaks(before, socket_places), "the test")


def _fail_for(leaks: list[str], who: str) -> None:
    if leaks:
        pytest.fail("\n  ".join([f"{who} left behind:", *leaks]), pytrace=False)
