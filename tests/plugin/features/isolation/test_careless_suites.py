"""Mistakes in a suite, and changes of the machine, that must not turn the isolation off."""

import os
import subprocess
import sys

import pytest

from tests.plugin.features.isolation.files import write

pytestmark = pytest.mark.slow

USES = "def test_good(flux_instance): pass\n"
FORGOT = "from probes import probe\ndef test_forgot(): probe('it')\n"
AT_END = "from probes import probe\ndef pytest_sessionfinish(): probe('it')\n"
MAIN = f"""import atexit, probes, pytest
if __name__ == "__main__":
    atexit.register(probes.probe, "it")
    pytest.main([__file__])
{USES}"""
PLUGIN = "import pytest\n@pytest.fixture\ndef site(flux_instance): pass"
SUITES = {
    "missing colon": ({"test_a.py": USES.replace(":", ""), "conftest.py": AT_END}, "-m pytest"),
    "pyargs": (
        {".lib/pkg/__init__.py": "", ".lib/pkg/test_a.py": USES, ".lib/pkg/test_b.py": FORGOT},
        "-m pytest --pyargs pkg.test_b",
    ),
    "link": ({".shared/test_a.py": USES, "test_b.py": FORGOT}, "-m pytest test_b.py"),
    "plugin": (
        {".lib/plugin.py": PLUGIN, "test_a.py": "def test_a(site): pass\ndef test_b(): pass", "conftest.py": AT_END},
        "-m pytest -p plugin -k test_b",
    ),
    "main": ({"check.py": MAIN}, "check.py"),
}


@pytest.mark.parametrize("name", SUITES)
def test_the_users_job_survives(cluster, pytester, name):
    files, arguments = SUITES[name]
    write(pytester.path, {"pytest.ini": "", **files})
    (pytester.path / "linked").symlink_to(".shared")
    cluster.add_jobs("it")
    cluster.python(*arguments.split(), PYTHONPATH=".lib")
    assert cluster.reached() == set()


def test_commands_fail_after_the_only_block_without_isolation(cluster):
    source = """
        import pytest_flux

        def test_it():
            with pytest_flux.start(broker="embedded"):
                probe("inside")
            probe("after")

        def test_control(): probe("control")
    """
    cluster.add_jobs("inside", "after", "control")
    cluster.pytest(source, "-oflux_isolate=false").assert_outcomes(passed=2)
    assert cluster.reached() == {"control"}


def test_a_script_enters_the_instance_of_its_block(cluster):
    source = """if True:
        import os, subprocess, pytest_flux
        from probes import probe

        before = dict(os.environ)
        with pytest_flux.start(size=2, broker="embedded") as flux:
            with pytest_flux.start(broker="embedded"):
                probe("nested")
            assert subprocess.check_output(["flux", "getattr", "size"]) == b"2\\n"
            probe("inside")
            flux.stop()
            probe("stopped")
        assert dict(os.environ) == before
        probe("after")
    """
    cluster.add_jobs("nested", "inside", "stopped", "after")
    assert cluster.python("-Werror", "-c", source).ret == 0
    assert cluster.reached() == {"after"}


RESTARTING = """
import atexit, os, pathlib, pytest, pytest_flux

def note(name):
    pathlib.Path(name).write_text(os.environ.get("FLUX_URI", ""))

@pytest.fixture
def tidy():
    atexit.register(note, "exit")
    yield
    note("teardown")

def test_first(tidy, monkeypatch):
    monkeypatch.setenv("FLUX_URI", "local:///missing")
    pathlib.Path("ready").write_text("ready")
    pathlib.Path("restarted").read_text()

def test_second():
    note("second")
"""
# The socket stands for a system instance in a private /run, whose directory is replaced as systemd does it.
MACHINE = """
import os, pathlib, shutil, socket, subprocess, sys

def listen():
    os.mkdir("/run/flux")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("/run/flux/local")

listen()
with subprocess.Popen([sys.executable, "-m", "pytest", "-pno:randomly", "test_it.py", sys.argv[1]]) as suite:
    pathlib.Path("ready").read_text()
    shutil.rmtree("/run/flux")
    listen()
    pathlib.Path("restarted").write_text("restarted")
sys.exit(suite.returncode)
"""


@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize("option", ["-n0", "-n1"])
def test_a_restart_of_the_system_instance_stops_the_run(tmp_path, option):
    write(tmp_path, {"test_it.py": RESTARTING, "pytest.ini": ""})
    for name in ("ready", "restarted"):
        os.mkfifo(tmp_path / name)
    box = ["bwrap", "--dev-bind", "/", "/", "--tmpfs", "/run", "--die-with-parent"]
    command = [*box, sys.executable, "-c", MACHINE, option]
    environ = {name: value for name, value in os.environ.items() if name != "PYTEST_XDIST_WORKER"}
    done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=200)
    assert done.returncode != 0
    assert "/run/flux was removed" in done.stdout, done.stdout + done.stderr
    assert not (tmp_path / "second").exists()
    for name in ("teardown", "exit"):
        assert (tmp_path / name).read_text().endswith("no-longer-hidden")
