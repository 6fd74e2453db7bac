"""The leak check itself: it fails for each kind of thing, names it, and bears with what ends by itself."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests import leaks
from tests.leaks import find_leaks, take_snapshot, wait_for_end

LEAKING = """
    import os, subprocess, sys, tempfile
    import psutil, pytest

    kept = []

    def start_orphan(body, **keywords):
        script = "import os, signal, socket\\nif os.fork(): os._exit(0)\\nos.setsid()\\n" + body
        script += "\\nprint('up', flush=True); os.close(1); signal.pause()"
        with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE, **keywords) as process:
            assert process.stdout.readline()

    def test_clean():
        subprocess.run(["true"])

    def test_child():
        kept.append(subprocess.Popen(["sleep", "600"]))
        # Popen returns a moment before the kernel shows the new command.
        while not psutil.Process(kept[-1].pid).cmdline():
            pass

    def test_zombie():
        pid = os.fork()
        if pid == 0:
            os._exit(0)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)

    def test_orphan():
        start_orphan("")

    def test_orphan_that_soon_ends():
        start_orphan("signal.setitimer(signal.ITIMER_REAL, 0.1)")

    def test_descriptor():
        kept.append(os.open("/", os.O_RDONLY))

    def test_descriptor_in_a_cycle():
        cycle = []
        cycle.append((cycle, open(os.devnull)))

    def test_directory():
        tempfile.mkdtemp(prefix="flux-of-test-")

    def test_shared_directory():
        os.mkdir(os.environ["SHARED_DIRECTORY"])

    def test_environ():
        os.environ["LEFT"] = "1"

    def test_socket(tmp_path):
        # Not in tmp_path, which may be too long for a socket.
        path = f"{tempfile.gettempdir()}/local"
        open_socket = f"bound = socket.socket(socket.AF_UNIX); bound.bind('{path}'); bound.listen()"
        start_orphan(f"{open_socket}; open('{tmp_path}/pid', 'w').write(str(os.getpid()))", env={})

    @pytest.fixture(scope="module")
    def module_descriptor():
        kept.append(os.open("/", os.O_RDONLY))

    def test_of_the_session(module_descriptor):
        pass
"""


# Not the true ones: instances of other tests may be there.
CONFTEST = """
    import os
    import tests.leaks
    tests.leaks.GRACE = 1.0
    if "PYTEST_XDIST_WORKER" not in os.environ:
        tests.leaks.SHARED_DIRECTORIES = ({shared!r},)
"""


@pytest.fixture
def shared(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory where instances must not appear, in which tests make the one that SHARED_DIRECTORY names."""
    path = pytester.mkdir("shared")
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent.parent))
    monkeypatch.setenv("SHARED_DIRECTORY", f"{path}/flux-of-test")
    monkeypatch.delenv("PYTEST_XDIST_WORKER", raising=False)
    pytester.makeconftest(CONFTEST.format(shared=str(path)))
    return path


def test_each_kind_is_found_and_named(pytester: pytest.Pytester, shared: Path) -> None:
    pytester.makepyfile(test_leaking=LEAKING)
    result = pytester.runpytest_subprocess("-p", "tests.leaks", "-p", "no:cacheprovider", "--durations=8")
    for file in pytester.path.rglob("pid"):
        process = psutil.Process(int(file.read_text()))
        process.kill()
        assert not wait_for_end([process], 5)

    output = result.stdout.str()
    section = re.compile(r"^_+ [^\n]*teardown[^\n]* (\w+) _+\n(.+?)(?=^[_=]{5})", re.MULTILINE | re.DOTALL)
    errors = dict(section.findall(output))
    expected = {
        "test_child": r"the test left behind:\n  process \d+ \(sleep 600\), [\w-]+, child of \d+",
        "test_zombie": r"process \d+ \(.+\), zombie, child of \d+",
        "test_orphan": r"(?s)process \d+ \(.+signal.pause.+\), [\w-]+, child of \d+",
        "test_descriptor": r"descriptor \d+ \(/\)",
        "test_directory": r"directory .+/flux-of-test-\w+",
        "test_shared_directory": re.escape(f"directory {shared}/flux-of-test"),
        "test_environ": r"environment variable LEFT",
        "test_of_the_session": r"the session left behind:\n(.+\n)*  descriptor \d+ \(/\)",
    }
    if sys.platform.startswith("linux"):
        expected["test_socket"] = r"listening socket /.+/local"
    result.assert_outcomes(passed=12, errors=len(expected))
    assert errors.keys() == expected.keys()
    for name, pattern in expected.items():
        assert re.search(pattern, errors[name]), f"{name}: {errors[name]}"


@pytest.mark.slow
def test_what_workers_leave_is_found_at_the_end(pytester: pytest.Pytester, shared: Path) -> None:
    pytest.importorskip("xdist")
    pytester.makepyfile("import os\ndef test(): os.mkdir(os.environ['SHARED_DIRECTORY'])\ndef test_other(): pass")
    result = pytester.runpytest_subprocess("-p", "tests.leaks", "-p", "no:cacheprovider", "-n2")
    result.assert_outcomes(passed=2)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert f"the session left behind:\n  {shared}/flux-of-test" in result.stdout.str()


def test_a_process_that_is_being_collected_has_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    before = take_snapshot()
    # The state lasts for microseconds: no test can meet it.
    monkeypatch.setattr(psutil.Process, "status", lambda _: psutil.STATUS_DEAD)
    with subprocess.Popen(["sleep", "600"]) as process:
        assert find_leaks(before, ()) == []
        process.kill()


needs_table = pytest.mark.skipif(not os.path.exists("/proc/net/unix"), reason="needs Linux's table of sockets")

LISTEN = """
import socket, sys
listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1])
listener.listen()
print("up", flush=True)
sys.stdin.read()
"""


@contextlib.contextmanager
def listening(path: Path, *wrapper: str) -> Iterator[None]:
    command = [*wrapper, sys.executable, "-c", LISTEN, path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield


def find_sockets(before: leaks.Snapshot, place: Path) -> set[str]:
    return leaks._leaked_sockets(before, (str(place),))


@needs_table
def test_an_older_socket_is_no_leak_even_if_the_table_has_skipped_it(short_path, monkeypatch) -> None:
    with listening(short_path / "socket"):
        with monkeypatch.context() as patch:
            patch.setattr(leaks, "_UNIX_SOCKETS", os.devnull)
            before = take_snapshot()
        assert not find_sockets(before, short_path)


@needs_table
@pytest.mark.parametrize("has_file", [True, False])
def test_a_new_socket_is_a_leak_even_without_its_file(short_path, has_file) -> None:
    before, path = take_snapshot(), short_path / "socket"
    with listening(path):
        if not has_file:
            path.unlink()
        assert find_sockets(before, short_path) == {str(path)}


@needs_table
@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize("has_file", [True, False])
def test_a_socket_of_another_mount_namespace_is_no_leak(short_path, has_file) -> None:
    before, path = take_snapshot(), short_path / "socket"
    with listening(path, "bwrap", "--dev-bind", "/", "/", "--tmpfs", str(short_path)):
        if has_file:
            with socket.socket(socket.AF_UNIX) as closed:
                closed.bind(str(path))
        assert not find_sockets(before, short_path)
