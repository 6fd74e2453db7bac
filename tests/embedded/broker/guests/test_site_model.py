"""The scripts, host names, version and configuration of a modelled site."""

from __future__ import annotations

import json
import os
import platform
import socket
import sys
from contextlib import ExitStack
from socket import gethostname
from socket import gethostname as renamed

import pytest

import pytest_flux
from pytest_flux.client import connection
from pytest_flux.embedded.broker.core.config import parse_toml
from pytest_flux.embedded.pedantic import host_names
from tests.embedded.pedantic.printed import find_reports

NODES = """
[resource]
exclude = "peak1.invalid"
config = [{hosts = "peak[1-4].invalid", cores = "0-3"}]
"""
SCRIPTS = """
[access]
allow-guest-user = true
[exec]
imp = "/usr/libexec/flux/flux-imp"
[job-manager]
plugins = [{load = "perilog.so"}, {load = "other.so"}]
prolog = {per-rank = true, timeout = "10m"}
epilog = {command = ["/no/such/epilog"]}
housekeeping = {release-after = "30s"}
"""
SLOW = SCRIPTS + '[pytest-flux]\nprolog = "1m"\nhousekeeping = "5m"\n'


@pytest.fixture
def start(tmp_path):
    with ExitStack() as stack:

        def start(text="", **settings):
            (tmp_path / "site.toml").write_text(NODES + text)
            settings = {"broker": "embedded", "role": "guest", "pedantic": True, "timeout": 20, **settings}
            return stack.enter_context(pytest_flux.start(cluster=tmp_path / "site.toml", **settings))

        yield start


def events(site, job):
    return {event["name"]: event for event in site.owner.client.jobs.watch(job.id)}


def free(site):
    return int(site.run("flux resource list -s free -no {nnodes}", check=True).stdout)


@pytest.mark.slow
def test_scripts_post_events_and_hold_the_nodes(start):
    site = start(SLOW, clock="manual")
    job = site.submit_mock("10s", nodes=2, exclusive=True)
    site.clock.advance(370)
    times = {name: event["timestamp"] for name, event in events(site, job).items()}
    assert times["prolog-finish"] - times["prolog-start"] == pytest.approx(60, abs=0.01)
    assert times["epilog-finish"] - times["epilog-start"] == pytest.approx(1, abs=0.01)
    assert (free(site), site.run("flux housekeeping list -no {nnodes}").stdout) == (1, "2\n")
    site.clock.advance(2)
    assert (free(site), find_reports(site.log)) == (3, [])


@pytest.mark.slow
def test_cancel_ends_the_prolog_and_the_owner_ends_housekeeping(start):
    site = start(SLOW, clock="manual")
    job = site.submit_mock("10s", nodes=2, exclusive=True)
    site.clock.advance(5)
    job.cancel()
    site.clock.advance(2)
    log = events(site, job)
    assert (log["prolog-finish"]["context"]["status"], "start" in log, free(site)) == (15, False, 1)
    site.owner.run("flux housekeeping kill --all", check=True)
    assert free(site) == 3


@pytest.mark.slow
def test_only_short_scripts_end_while_the_clock_is_stopped(start):
    slow, site = start(SLOW, clock="manual", conf={"pytest-flux": {"prolog": 1.1}}), start(SCRIPTS, clock="manual")
    begin, waiting = site.clock.now(), slow.submit("true")
    assert site.submit("echo hi").output(text=True).stdout == "hi\n"
    assert site.jobs[0].wait().status == "COMPLETED"
    assert site.clock.now() == begin
    assert "prolog-finish" not in slow.run(f"flux job eventlog {waiting}", check=True).stdout


def test_a_local_copy_of_a_script_runs_where_the_sites_script_would(start, tmp_path):
    prolog = {"command": ["sh", "-c", f"echo ran >>{tmp_path}/log"]}
    site = start(SCRIPTS, pedantic=False, conf={"job-manager": {"prolog": prolog}})
    site.submit("true", nodes=2).check()
    assert (tmp_path / "log").read_text() == "ran\n" * 2


def test_one_key_of_a_simulated_script_can_be_overridden(start):
    site = start(SLOW, clock="manual", conf={"job-manager": {"prolog": {"timeout": "30s"}}})
    job = site.submit("true")
    site.wait_all()
    assert "prolog timed out" in events(site, job)["exception"]["context"]["note"]


def test_prolog_times_out(start):
    site = start(SLOW, clock="manual", conf={"pytest-flux": {"prolog": "1h"}})
    job = site.submit_mock("10s", nodes=2)
    site.clock.advance("11m")
    assert "prolog timed out" in events(site, job)["exception"]["context"]["note"]


@pytest.mark.slow
@pytest.mark.parametrize("clock", [None, "manual"])
def test_next_test_does_not_wait_for_scripts(pytester, clock):
    pytester.makefile(".toml", site=NODES + SCRIPTS + '[pytest-flux]\nprolog = 0\nepilog = "1h"\nhousekeeping = "1h"')
    pytester.makepyfile(f"""
        import pytest

        @pytest.mark.flux(cluster="site.toml", broker="embedded", pedantic=True, clock={clock!r})
        @pytest.mark.parametrize("turn", range(2))
        def test_all_nodes(flux_instance, turn):
            assert flux_instance.run("flux resource list -s free -no {{nnodes}}").stdout == "3\\n"
            flux_instance.client.jobs.wait_event(flux_instance.submit_mock("1h", nodes=3, exclusive=True).id, "start")
    """)
    result = pytester.runpytest_subprocess("--flux-scope=session", timeout=60)
    result.assert_outcomes(passed=2)
    result.stdout.no_fnmatch_line("*not responding*")


def test_default_mode_reports_dropped_scripts_once(start):
    site = start(SCRIPTS, pedantic=False)
    for _ in range(2):
        assert "prolog-start" not in events(site, site.submit("true"))
    assert site.log.count("dropped (prolog, epilog, housekeeping)") == 1


@pytest.mark.slow
def test_a_duration_applies_in_the_default_mode(start):
    site = start(SCRIPTS + "[pytest-flux]\nprolog = 0.01", pedantic=False)
    assert events(site, site.submit("true")).keys() & {"prolog-finish", "epilog-start"} == {"prolog-finish"}
    assert "dropped (epilog, housekeeping)" in site.log


@pytest.mark.slow
def test_fill_takes_the_nodes_in_housekeeping(start):
    site = start(SCRIPTS, clock="manual")
    site.submit_mock("1m", nodes=2, exclusive=True)
    site.wait_all()
    site.other_users.fill()
    site.clock.advance(10)
    assert free(site) == 0


def test_duration_beside_a_command_is_reported(start):
    site = start("[pytest-flux]\nepilog = 3", conf={"job-manager": {"epilog": {"command": ["true"]}}})
    assert "pytest-flux.epilog has no effect" in site.log


@pytest.mark.parametrize("line", ['prologue = "1s"', 'prolog = "inf"', "flux-version = 0.75", 'host-names = "no"'])
def test_invalid_model(start, line):
    with pytest.raises(ValueError, match=rf"site.toml:6: pytest-flux.{line.split()[0]}: "):
        start(f"[pytest-flux]\n{line}")


@pytest.mark.parametrize("pedantic", [False, True])
def test_guest_sees_the_configuration_as_written(start, pedantic):
    site = start(SLOW, pedantic=pedantic, conf={"exec": {"kill-timeout": "7s"}})
    written, working = parse_toml(NODES + SCRIPTS, ""), site.owner.rpc("config.get")
    written["exec"]["kill-timeout"] = "7s"
    assert json.loads(site.run("flux config get").stdout) == written
    site.owner.rpc("config.load", {**written, "mine": {}})
    assert site.owner.rpc("config.get") == {**working, "mine": {}}


@pytest.mark.slow
def test_version_reaches_jobs_and_nested_instances(start):
    site = start('[pytest-flux]\nflux-version = "0.75.1"', pedantic=False, size=2)
    show = "sh -c 'flux version | head -n1; flux getattr version'"
    for prefix in ("", "flux run --env='-*' --env=PATH", "flux alloc -N2"):
        assert site.run(f"{prefix} {show}", check=True).stdout.split() == ["commands:", "0.75.1", "0.75.1"]
    with site.environ(), pytest_flux.start(broker="embedded") as other:
        assert "0.75.1" not in other.run(show).stdout


def test_other_users_have_a_bank_and_a_project(start):
    site = start("[banks.lab]", pedantic=False)
    site.other_users.submit("1h").wait("RUN")
    assert site.run("flux jobs -A -no '{bank} {project}'").stdout == "lab *\n"


NAMES = """
import os, platform, socket, subprocess
name = subprocess.getoutput("hostname")
assert socket.gethostname() == os.uname().nodename == platform.node() == name
assert socket.getfqdn() == name and socket.gethostbyname(name) == "127.0.0.1"
with socket.create_server((name, 0)) as server:
    socket.create_connection(("peak4.invalid", server.getsockname()[1])).close()
print(name)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prefix", "hosts"),
    [("", "1"), ("flux run -N2", "23"), ("flux run --env=-PYT*", "2"), ("flux alloc -N2 flux exec -r1", "3")],
)
def test_python_has_the_name_of_its_node(start, prefix, hosts):
    done = start(pedantic=False).run([*prefix.split(), sys.executable, "-c", NAMES], check=True)
    assert sorted(done.stdout.split()) == [f"peak{number}.invalid" for number in hosts]


def test_name_in_the_process_of_the_test(start, monkeypatch):
    site, real = start(), platform.node()
    with site.environ():
        assert renamed() == gethostname() == socket.gethostname() == platform.node() == "peak1.invalid"
    assert gethostname() == os.uname().nodename == platform.node() == real
    monkeypatch.setattr(socket, "gethostname", lambda: "mine")
    with site.environ():
        assert socket.gethostname() == "mine"


@pytest.mark.slow
def test_name_in_nested_blocks(start):
    owner, guest = start(role="owner"), start()
    with owner.environ():
        outer = platform.node()
        with guest.environ():
            assert platform.node() == "peak1.invalid" != outer
        assert platform.node() == outer


def test_real_name(start):
    site = start("[pytest-flux]\nhost-names = false")
    job = site.submit([sys.executable, "-c", "import socket; print(socket.gethostname())"])
    assert job.output(text=True).stdout == f"{gethostname()}\n"


def test_names_are_known_under_pyfakefs(start):
    patcher = pytest.importorskip("pyfakefs.fake_filesystem_unittest").Patcher
    with start().environ(), patcher():
        assert host_names.is_fake("peak2.invalid")


def test_another_site_in_the_same_rundir_has_its_own_names(start, tmp_path):
    for name in ("first.invalid", "other.invalid"):
        nodes = {"config": [{"hosts": name, "cores": "0"}], "exclude": ""}
        with start(rundir=tmp_path / "run", conf={"resource": nodes}) as site, site.environ():
            assert host_names.is_fake(name)


def test_the_end_of_a_block_leaves_the_patches_of_the_test_alone(start):
    with pytest.MonkeyPatch.context() as later, pytest.MonkeyPatch.context() as earlier:
        later.setattr(socket, "gethostname", gethostname)
        later.setattr(socket.socket, "connect", original := socket.socket.connect)
        earlier.setattr(socket.socket, "connect", lambda *_: None)
        with start().environ():
            earlier.undo()
            later.setattr(socket, "gethostname", lambda: "mine")
        assert (socket.gethostname(), socket.socket.connect) == ("mine", original)


@pytest.mark.usefixtures("no_coverage")
def test_a_program_keeps_its_own_modules(start, tmp_path):
    (tmp_path / "selectors.py").write_text("MINE = 1")
    start().run([sys.executable, "-c", "from selectors import MINE"], cwd=tmp_path, check=True)


@pytest.mark.slow
def test_stand_in_with_a_filtered_environment(start):
    site = start()
    site.program("solver")
    site.run("flux run --env='-*' --env=PATH --env='FLUX_*' solver", check=True)


@pytest.mark.slow
def test_zmq_connects_to_a_fake_name(start):
    pytest.importorskip("zmq")
    program = """if True:
        import socket, zmq
        one, other = (zmq.Context().socket(zmq.PAIR) for _ in range(2))
        other.connect(f"tcp://{socket.gethostname()}:{one.bind_to_random_port('tcp://127.0.0.1')}")
        other.send(b"")
        one.recv()
    """
    start().run([sys.executable, "-c", program], check=True, timeout=20)


@pytest.mark.slow
def test_uri_names_the_node_and_never_uses_ssh(start, monkeypatch):
    monkeypatch.setenv("FLUX_SSH", "false")
    site = start()
    job = site.run("flux alloc --bg -N1", check=True).stdout.strip()
    uri = site.run(f"flux uri {job}").stdout.strip()
    assert uri.startswith("ssh://peak2.invalid/")
    assert site.run(f"flux proxy {uri} flux --parent getattr instance-level", check=True).stdout == "0\n"
    assert site.run(f"flux proxy {job}/.. true").returncode == 0
    site.run(f"flux shutdown {job}; flux job status {job}", check=True)
    with pytest.raises(FileNotFoundError):
        connection.connect(uri)
