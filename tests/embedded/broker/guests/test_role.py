"""The tested code is a guest, and the fixture's controls stay the owner's."""

import os

import pytest

import pytest_flux
from pytest_flux import FluxError, SettingsError
from tests.embedded.broker.guests.sites import SITE, write_site


@pytest.fixture(scope="module")
def guest():
    with pytest_flux.start(2, broker="embedded", role="guest") as flux:
        # Connect now, or the connection would count as a leak of the first test.
        flux.client.flush()
        yield flux


@pytest.mark.slow
@pytest.mark.parametrize(
    "use",
    [
        lambda flux: flux.submit("true", urgency=17),
        lambda flux: flux.client.rpc("job-manager.list", {"max_entries": 0}).get(),
        lambda flux: flux.rpc("job-manager.list", {"max_entries": 0}),
        lambda flux: flux.kvs.put("a", "b"),
    ],
    ids=["submit", "client", "rpc", "kvs"],
)
def test_only_the_owner_view_has_owner_rights(guest, use):
    with pytest.raises(FluxError, match=r"owner|not permitted"):
        use(guest)
    use(guest.owner)


@pytest.mark.slow
def test_set_up_commands_run_as_the_owner(guest):
    guest.owner.run("flux dmesg", check=True)
    with guest.environ():
        guest.owner.run("flux dmesg", check=True)
    with guest.owner.environ():
        assert "requires owner credentials" in guest.run("flux dmesg").stderr


def test_a_guest_cannot_claim_the_owners_role(guest):
    assert "requires owner credentials" in guest.run("FLUX_HANDLE_ROLEMASK=1 flux dmesg").stderr


def test_jobs_are_guests_on_every_rank_even_if_the_owner_submits_them(guest):
    job = guest.owner.submit("flux dmesg", nodes=2)
    assert job.output(text=True).stderr.count("requires owner credentials") == 2
    assert job.info()["userid"] == os.getuid() != int(guest.getattr("security.owner"))


def test_programs_of_the_broker_are_the_owners():
    conf = {
        "job-manager": {"plugins": [{"load": "perilog.so"}], "prolog": {"command": ["flux", "kvs", "put", "a=1"]}}
    }
    with pytest_flux.start(broker="embedded", role="guest", conf=conf) as flux:
        assert flux.submit("true").wait() == 0
        assert flux.owner.kvs.get("a") == b"1"


def test_private_mode_of_the_site_applies(tmp_path):
    site = write_site(tmp_path, SITE.replace("[access]", "[access]\nprivate-mode = true"))
    with pytest_flux.start(broker="embedded", role="guest", cluster=site) as flux:
        assert flux.rpc("config.get")["access"]["private-mode"] is True


def test_a_site_without_guests_is_rejected(tmp_path):
    site = write_site(tmp_path, SITE.replace("allow-guest-user = true", "allow-guest-user = false"))
    with pytest.raises(SettingsError, match=r"site.toml:3: access.allow-guest-user: the site admits no guests"):
        pytest_flux.Settings(role="guest", cluster=site).spec()


def test_unknown_role():
    with pytest.raises(SettingsError, match=r"role='gest'.*'guest'"):
        pytest_flux.Settings(role="gest")


CONTROLS = """
import subprocess, time
import pytest
from pytest_flux.faults import stop_queue

def test_leak(flux_instance):
    flux_instance.drain("node2")
    flux_instance.owner.kvs.put("leak", "1")
    flux_instance.submit("sleep 600")

def test_restored(flux_instance, tmp_path):
    assert not flux_instance.resources["drain"] and not flux_instance.jobs
    assert "leak" not in flux_instance.owner.kvs
    assert flux_instance.submit("true", nodes=3).wait() == 0
    flux_instance.dump(tmp_path / "dump.tgz")

@pytest.mark.flux(clock="manual")
def test_clock(flux_instance):
    solver = flux_instance.program("solver", takes="10m")
    flux_instance.faults.add(stop_queue(lasts="1h"))
    with flux_instance.environ(), flux_instance.clock.follow():
        began = time.time()
        script = "flux batch -N1 --output=none --wrap flux run solver && flux run sleep 60"
        subprocess.run(script, shell=True, check=True)
        assert time.time() - began >= 3600
    flux_instance.submit_mock("20m")
    assert [job.status for job in flux_instance.wait_all()] == ["COMPLETED"] * 3
    assert solver.calls[0].job == flux_instance.jobs[0].jobs[0]
"""


@pytest.mark.slow
@pytest.mark.parametrize("mode", [(), ("--flux-pedantic",)], ids=["lenient", "pedantic"])
def test_controls_keep_working(pytester, run_pytest, mode):
    write_site(pytester.path)
    pytester.makepyfile(test_it=CONTROLS)
    options = ("--flux-role=guest", "--flux-cluster=site.toml", "--flux-scope=session", "-p", "no:randomly")
    result = run_pytest("--flux-broker=embedded", *options, *mode)
    result.assert_outcomes(passed=3)
    result.stdout.fnmatch_lines(["*state leaked by tests (restored)*", "*test_leak*"])


@pytest.mark.system_flux
def test_real_brokers_skip(pytester, run_pytest, system_flux):
    pytester.makepyfile(test_it="def test(flux_instance): pass")
    result = run_pytest(f"--flux-broker={system_flux}", "--flux-role=guest", "-rs")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["*the role 'guest' needs embedded brokers*"])


def test_two_objects_for_the_job_of_another_user_are_equal():
    with pytest_flux.start(broker="embedded", role="guest", cores=1) as flux:
        first, second = (int(flux.other_users.submit(runtime="1h")) for _ in range(2))
        assert flux.job(first) == flux.job(first) != flux.job(second)


def test_the_user_owns_a_site_that_admits_guests(tmp_path):
    with pytest_flux.start(broker="embedded", cluster=write_site(tmp_path)) as flux:
        assert flux.env["FLUX_URI"] == flux.uri
        assert flux.run("flux getattr security.owner", check=True).stdout == f"{os.getuid()}\n"
        flux.run("flux kvs put key=1 && flux submit --flags=waitable --urgency=31 true", check=True)
