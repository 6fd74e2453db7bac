"""The command of `flux-start` inherits the same state as that of `flux start` or `flux proxy`."""

import contextlib
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.protocol import release_policy
from tests.launcher.sessions import DEADLINE

FLUX_START = [sys.executable, "-m", "pytest_flux.launcher.flux_start"]
IGNORED = {signal.SIGHUP, signal.SIGUSR1, signal.SIGTTOU, signal.SIGWINCH}
CALLER = f"""
import os, resource, signal, sys
for number in set(range(1, signal.SIGSYS)) - {{signal.SIGKILL, signal.SIGSTOP}}:
    signal.signal(number, signal.SIG_IGN if number in {list(map(int, IGNORED))} else signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGUSR2])
os.dup2(2, 9)
os.umask(0o027)
resource.setrlimit(resource.RLIMIT_NOFILE, (500, 1000))
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 30, 1 << 31))
os.execv(sys.argv[1], sys.argv[1:])
"""
# Unlike a shell or Python, cat leaves its state alone. It prints its process id, and then copies its input.
PROBE = ["cat", "/proc/self/stat", "-"]
OF_FLUX = ("FLUX_", "PYTEST_FLUX_", "LUA_", "MANPATH", "PATH", "PYTHONPATH", "BASH_ENV")
# These differ between any two instances, or are set by the shell that `flux proxy` always uses.
VARYING = ("FLUX_URI", "FLUX_START_URI", "PWD", "SHLVL", "_")


def signals_in(mask):
    return {number for number in range(1, signal.SIGSYS) if int(mask, 16) >> (number - 1) & 1}


def observe(launcher, environ):
    """The state and the environment of a command that runs under ``launcher``."""
    argv = [sys.executable, "-c", CALLER, *launcher, *PROBE]
    with subprocess.Popen(argv, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        pid = int(process.stdout.readline().split()[0])
        # After this echo, cat has closed the first file.
        process.stdin.write(b"\n")
        process.stdout.readline()
        status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
        state = {
            "ignored": signals_in(status["SigIgn"]),
            "blocked": signals_in(status["SigBlk"]),
            "descriptors": set(map(int, os.listdir(f"/proc/{pid}/fd"))),
            "umask": int(status["Umask"], 8),
            "open files": resource.prlimit(pid, resource.RLIMIT_NOFILE),
            "file size": resource.prlimit(pid, resource.RLIMIT_FSIZE),
        }
        pairs = [item.split("=", 1) for item in os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")]
        process.communicate(timeout=DEADLINE)
    assert process.returncode == 0
    return state, {name: value for name, value in pairs[:-1] if name not in VARYING}


def of_user(environ):
    return {name: value for name, value in environ.items() if not name.startswith(OF_FLUX)}


def can_observe():
    with contextlib.suppress(OSError):
        return hasattr(resource, "prlimit") and "Umask:" in Path("/proc/self/status").read_text()
    return False


@pytest.mark.slow
@pytest.mark.skipif(not can_observe(), reason="needs the /proc of Linux")
@pytest.mark.since(release_policy.FULLY_TESTED)
@pytest.mark.parametrize("mode", ["test", "normal", "report", "attach"])
def test_inherited_state(engine, mode, request, tmp_path):
    environ = {name: os.environ[name] for name in ("PATH", "PYTHONPATH", "HOME", "TMPDIR") if name in os.environ}
    environ |= {"SHELL": "/bin/sh", "LC_ALL": "C", "EMPTY": "", "LINES_OF_TEXT": "a=b\nc"}
    # flux-core drops repeated directories, which makes no difference to a search.
    environ["PATH"] = os.pathsep.join(dict.fromkeys(os.get_exec_path()))
    expected = {
        "ignored": set(),
        "blocked": set(),
        "descriptors": {0, 1, 2},
        "umask": 0o027,
        # A broker raises this limit.
        "open files": (500 if mode == "attach" else 1000, 1000),
        "file size": (1 << 30, 1 << 31),
    }
    with contextlib.ExitStack() as stack:
        if mode == "attach":
            uri = stack.enter_context(pytest_flux.start(broker=engine)).uri
            ours, theirs = ["--attach", uri], ["proxy", uri]
            # Unlike `flux proxy`, --attach keeps what the caller has set up: scripts rely on `nohup` and `<(...)`.
            kept = {"ignored": IGNORED, "blocked": {signal.SIGUSR2}, "descriptors": {0, 1, 2, 9}}
        else:
            size = [] if mode == "normal" else ["-s2"]
            report = [f"--report={tmp_path}/report.html"] if mode == "report" else []
            ours, theirs, kept = [f"--broker={engine}", *size, *report], ["start", *size], {}
        state, variables = observe([*FLUX_START, *ours], environ)
        assert state == expected | kept
        assert of_user(variables) == of_user(environ)
        if engine == "system":
            assert observe([request.getfixturevalue("system_flux"), *theirs], environ) == (expected, variables)


@pytest.mark.slow
@pytest.mark.skipif(not can_observe(), reason="needs the /proc of Linux")
def test_programs_of_other_ranks_can_receive_sigttou(engine):
    with pytest_flux.start(2, broker=engine) as flux:
        for command in ("run -N2", "exec -r0-1"):
            output = flux.run(f"flux {command} grep -E '^Sig(Blk|Ign)' /proc/self/status", check=True).stdout
            assert [signal.SIGTTOU in signals_in(mask) for mask in output.split()[1::2]] == [False] * 4
