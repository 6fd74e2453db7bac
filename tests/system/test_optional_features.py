"""Each name and each call that a system may lack is taken away in a process, and what needs it works nevertheless."""

from __future__ import annotations

import fcntl
import os
import re
import select
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux

PACKAGE = Path(pytest_flux.__file__).parent
HOME = PACKAGE / "system"
REPLACEMENT = PACKAGE / "environment" / "stand_ins" / "stand_in.py"
"""Runs without the package, so it cannot import ``system/``."""

FAIL = """
import errno, os
def fail(number):
    def call(*_, **__): raise OSError(number, os.strerror(number))
    return call
"""


def run(lacking: str, code: str) -> str:
    """What ``code`` prints in a new Python after ``lacking`` has taken something away."""
    program = f"{FAIL}\n{lacking}\n{code}"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert done.stderr == ""
    return done.stdout


@pytest.mark.slow
def test_os_features_are_probed_only_in_the_system_package() -> None:
    """Checks such as ``hasattr(os, "fork")`` belong in ``system/``, next to their fallbacks."""
    question = re.compile(r"\b(hasattr|getattr)\((os|select|signal|_?socket|resource|fcntl|time), \"")
    found = [
        f"{path.relative_to(PACKAGE)}:{number}: {line.strip()}"
        for path in PACKAGE.rglob("*.py")
        if HOME not in path.parents and path != REPLACEMENT
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if question.search(line)
    ]
    assert found == []


NO_SETSID = """
spawn = os.posix_spawn
def no_setsid(*args, setsid=False, **how):
    if setsid: raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
    return spawn(*args, **how)
os.posix_spawn = no_setsid
"""
SESSION = "import os; print(os.getpid() == os.getsid(0), os.getpgrp() == os.getpid())"


@pytest.mark.parametrize(
    "lacking",
    [
        "",
        NO_SETSID,
        "os.posix_spawn = os.posix_spawnp = fail(errno.ENOSYS)",
        "os.posix_spawn = os.posix_spawnp = fail(errno.EPERM)",
    ],
    ids=["all", "no setsid", "ENOSYS", "EPERM"],
)
def test_programs_start(lacking: str) -> None:
    code = f"""
import resource, signal, sys
from pytest_flux.system.posix_spawn import posix_spawn
def status(*words, **how):
    return os.waitstatus_to_exitcode(os.waitpid(posix_spawn(*words, os.environ, **how), 0)[1])
signal.signal(signal.SIGTERM, lambda *_: None)
signal.pthread_sigmask(signal.SIG_BLOCK, {{signal.SIGTERM}})
print(status(sys.executable, ["python", "-c", {SESSION!r}], session=True), flush=True)
print(status("sh", ["sh", "-c", "kill $$"]), flush=True)
# To the number that a pipe for the failure would have, too.
actions = [(os.POSIX_SPAWN_OPEN, 7, "/dev/null", os.O_RDWR, 0)]
actions += [(os.POSIX_SPAWN_DUP2, 7, 8), (os.POSIX_SPAWN_CLOSE, 7)]
print(status("/bin/sh", ["sh", "-c", "test -e /dev/fd/8 && ! test -e /dev/fd/7"], actions=actions), flush=True)
null = os.open("/dev/null", os.O_RDWR)
same = [(os.POSIX_SPAWN_DUP2, null, null)]
print(status("/bin/sh", ["sh", "-c", f"test -e /dev/fd/{{null}}"], actions=same), flush=True)
print(status("/bin/sh", ["sh", "-c", "exit $(ulimit -n)"], limits=[(resource.RLIMIT_NOFILE, 50)]), flush=True)
for path in ("/no/such/program", "/etc/passwd"):
    try: status(path, ["x"])
    except OSError as error: print(error.strerror, error.filename)
"""
    expected = (
        "True True\n0\n-15\n0\n0\n50\nNo such file or directory /no/such/program\nPermission denied /etc/passwd\n"
    )
    assert run(lacking, code) == expected


@pytest.mark.skipif(os.uname().sysname != "Linux", reason="names as on Linux")
def test_processes_have_names_without_proc() -> None:
    lacking = """
opened = os.open
def no_proc(path, *how): return opened("/no/such/file" if str(path).startswith("/proc") else path, *how)
os.open = no_proc
"""
    code = """
from pytest_flux.system.optional_features import name_process
name_process("a-name-that-is-cut")
print(open("/proc/self/comm").read(), end="")
"""
    assert run(lacking, code) == run("", code) == "a-name-that-is-\n"


def test_files_without_names(tmp_path: Path) -> None:
    code = f"""
from pytest_flux.system.optional_features import open_nameless
file = open_nameless({str(tmp_path)!r})
os.pwrite(file, b"text", 0)
print(os.pread(file, 9, 0), os.listdir({str(tmp_path)!r}))
"""
    assert run("vars(os).pop('O_TMPFILE', None)", code) == run("", code) == "b'text' []\n"


@pytest.mark.parametrize(
    "lacking",
    ["vars(os).pop('sched_getaffinity', 0); vars(os).pop('sched_setaffinity', 0)", "os.sched_getaffinity = fail(1)"],
)
@pytest.mark.skipif(sys.platform != "linux", reason="taken away as on Linux")
def test_processors(lacking: str) -> None:
    code = "from pytest_flux.system.optional_features import *; print(len(allowed_cpus()), use_cpus({0}))"
    assert run(lacking, code) == f"{os.cpu_count()} False\n"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="psutil stands in for /proc")
def test_processes_are_found_without_proc() -> None:
    """The psutil fallback for macOS gives the same process information as the implementation that reads /proc."""
    lacking = "import os, psutil; os.uname = lambda: os.uname_result(['Darwin'] * 5)"
    code = """
import subprocess, sys
from pytest_flux.system import process_table as processes
assert processes.has_proc() == ('psutil' not in sys.modules)
environ = {"PATH": os.environ["PATH"], "MARK": "of-this"}
child = subprocess.Popen(["sh", "-c", "sleep 60 & echo; wait"], env=environ, stdout=subprocess.PIPE)
child.stdout.readline()
while processes.name_of(processes.descendants()[-1]) == "sh": pass  # which becomes sleep
below = processes.descendants()
print(below[0] == child.pid, processes.name_of(child.pid), len(below), processes.parent_of(below[1]) == child.pid)
print(processes.with_environment([b"MARK=of-this\\0"]) == sorted(below))
print(processes.parent_of(1 << 30), processes.name_of(1 << 30) == "")
for pid in below: os.kill(pid, 9)
child.communicate()
leader = subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True)
before = processes.has_only_zombies(leader.pid)
leader.stdin.close()
os.waitid(os.P_PID, leader.pid, os.WEXITED | os.WNOWAIT)
print(before, processes.has_only_zombies(leader.pid))
leader.wait()
"""
    assert run(lacking, code) == run("", code) == "True sh 2 True\nTrue\n0 True\nFalse True\n"


def test_unlimited_is_a_number_that_jobspecs_can_hold() -> None:
    """``soft_limits()`` gives the same values if ``RLIM_INFINITY`` is 2**64 - 1, as in Python 3.15."""
    lacking = """
import resource
old, new, get = resource.RLIM_INFINITY, 2**64 - 1, resource.getrlimit
resource.RLIM_INFINITY = new
resource.getrlimit = lambda kind: tuple(new if value == old else value for value in get(kind))
"""
    code = "from pytest_flux.system.limits import soft_limits; print(sorted(soft_limits().items()))"
    assert run(lacking, code) == run("", code)
    assert re.search(r"\('core', -?\d+\)", run("", code))


@pytest.mark.parametrize("lacking", ["", "import builtins; builtins.open = fail(errno.ENOENT)"], ids=["proc", "none"])
def test_umask(lacking: str) -> None:
    code = "from pytest_flux.system.optional_features import read_umask; "
    code += "os.umask(0o027); print(read_umask(), os.umask(0))"
    assert run(lacking, code) == f"{0o027} {0o027}\n"


def test_settings_of_a_terminal_without_one_way_to_set_them() -> None:
    lacking = """
import termios
apply = termios.tcsetattr
def no_flush(descriptor, when, settings):
    if when == termios.TCSAFLUSH: raise termios.error(errno.ENOTTY, "Inappropriate ioctl for device")
    apply(descriptor, when, settings)
termios.tcsetattr = no_flush
"""
    code = """
import termios
from pytest_flux.system.optional_features import restore_terminal
terminal = os.openpty()[1]
settings = termios.tcgetattr(terminal)
settings[3] ^= termios.ECHO
restore_terminal(terminal, settings)
print(termios.tcgetattr(terminal) == settings)
"""
    assert run(lacking, code) == run("", code) == "True\n"


def test_raise_open_files_tolerates_rejected_limits() -> None:
    """It falls back to 10240 if an infinite limit is rejected (macOS), and changes nothing if all are (sandboxes)."""
    lacking = """
import resource
def set_limit(kind, values):
    if not 0 <= values[0] <= LARGEST: raise ValueError("current limit exceeds maximum limit")
    print(values[0])
resource.getrlimit = lambda kind: (256, resource.RLIM_INFINITY)
resource.setrlimit = set_limit
"""
    code = "from pytest_flux.system.limits import raise_open_files; raise_open_files()"
    assert run(f"LARGEST = 10240{lacking}", code) == "10240\n"
    assert run(f"LARGEST = 0{lacking}", code) == ""


def test_programs_may_run_if_the_system_does_not_tell() -> None:
    code = "from pytest_flux.system.optional_features import forbids_programs; print(forbids_programs('/'))"
    assert run("os.statvfs = fail(errno.ENOSYS)", code) == "False\n"


def test_room_for_writing_works_with_and_without_f_getpipe_sz() -> None:
    code = """
import select
from pytest_flux.system.optional_features import room_for_writing
writer = os.pipe()[1]
new = room_for_writing(writer)
os.write(writer, bytes(65000))
print(new == select.PIPE_BUF, room_for_writing(writer), room_for_writing(os.open(os.devnull, os.O_WRONLY)) == new)
"""
    assert run("import fcntl; vars(fcntl).pop('F_GETPIPE_SZ', 0)", code) == f"True {select.PIPE_BUF} True\n"
    if hasattr(fcntl, "F_GETPIPE_SZ"):
        assert run("", code) == "True 536 True\n"
