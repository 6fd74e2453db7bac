"""A restart neither fails the saved jobs nor drains the saved nodes."""

import subprocess

import pytest

import pytest_flux
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.scheduler import HOLD_REASON, has_fluxion
from pytest_flux.protocol import changes
from tests.integration import FLUX_START
from tests.launcher.sessions import DEADLINE

pytestmark = pytest.mark.slow

PENDING = """flux submit -N{0} -x --wait-event=start {1} sleep 600 &&
    flux submit -N{0} --job-name=waiting --wait-event=priority {1} true"""
STATUS = "flux jobs -a --name=waiting -no {status}"
QUEUES = {"queues": {"open": {}, "closed": {}}}


@pytest.fixture
def fluxion(system_flux):
    if not has_fluxion(find_engine(system_flux, {}), {}):
        pytest.skip("needs flux-sched")
    return system_flux


def output(broker, *words):
    command = [*FLUX_START, f"--broker={broker}", *words]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=4 * DEADLINE)
    assert done.returncode == 0, done.stderr
    return done.stdout


def is_started(flux, name):
    return flux.rpc("job-manager.queue-status", {"name": name})["start"]


@pytest.mark.system_flux
@pytest.mark.since(changes.RECOVERY_WITHOUT_EXECUTION)
class TestInstalledFluxion:
    def test_a_recovery_and_a_restart_keep_a_pending_job(self, fluxion, tmp_path):
        output(fluxion, "-s2", f"-Sstatedir={tmp_path}", PENDING.format(2, ""))
        look = f"{STATUS}; flux module list"
        recovered = output(fluxion, "-s1", f"--recovery={tmp_path}", "--recovery-in-place", look)
        assert recovered.startswith("SCHED\n")
        assert "sched-simple" in recovered
        restarted = output(fluxion, "-s2", f"-Sstatedir={tmp_path}", f"flux queue drain && {look}")
        assert restarted.startswith("COMPLETED\n")
        assert "sched-fluxion-qmanager" in restarted

    @pytest.mark.since(changes.CONF)
    @pytest.mark.parametrize("personality", ["full", "job"])
    def test_a_stopped_queue_stays_stopped(self, fluxion, tmp_path, personality):
        settings = {"statedir": tmp_path, "conf": QUEUES, "personality": personality, "scheduler": "fluxion"}
        with pytest_flux.start(broker=fluxion, **settings) as flux:
            flux.run(f"flux queue start -q open && {PENDING.format(1, '-q open')}", check=True)
        with pytest_flux.start(broker=fluxion, **settings) as flux:
            assert (is_started(flux, "open"), is_started(flux, "closed")) == (True, False)
            assert flux.run(f"flux queue drain && {STATUS}").stdout == "COMPLETED\n"

    def test_the_hold_lasts_until_late_nodes_are_up(self, fluxion, tmp_path):
        settings = {"statedir": tmp_path, "size": 2, "personality": "system"}
        with pytest_flux.start(broker=fluxion, **settings) as flux:
            flux.run(PENDING.format(2, ""), check=True)
        with pytest_flux.start(broker=fluxion, start_mode="leader", **settings) as flux:
            assert flux.rpc("job-manager.queue-status", {})["stop_reason"] == HOLD_REASON
            flux.brokers[1].start()
            assert flux.run(f"flux queue drain && {STATUS}").stdout == "COMPLETED\n"


def test_the_library_restarts_with_the_saved_counts(engine, tmp_path):
    with pytest_flux.start(broker=engine, statedir=tmp_path, cores=999):
        pass
    with pytest_flux.start(broker=engine, statedir=tmp_path) as flux:
        assert flux.resources["drain"] == {}
        flux.run("flux run -c999 true", check=True)


def test_flux_start_restarts_with_the_saved_nodes(engine, tmp_path):
    with pytest_flux.start(broker=engine, statedir=tmp_path, cores=999, gpus=17, hosts="far[1-2]"):
        pass
    free = "flux resource list -s free -no '{nnodes} {ncores} {ngpus}' && flux run -N2 -n2 -c999 true"
    assert output(engine, "-s2", f"-Sstatedir={tmp_path}", free) == "2 1998 34\n"
