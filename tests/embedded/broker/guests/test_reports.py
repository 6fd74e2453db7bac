"""A command fails for a guest exactly if an owner's use of it is reported."""

import contextlib
import re

import pytest

import pytest_flux
from pytest_flux.environment.login_node import NEEDS_OWNER
from tests.embedded.broker.guests.sites import SITE, write_site
from tests.shell import PYTHON

HELD = "$(flux submit -q debug -t 10m --urgency=hold true)"
RUNNING = "$(flux submit -t 10m --wait-event=start sleep 600)"
REGISTER = "from pytest_flux import Flux; Flux().rpc('service.add', {{'service': '{}'}}).get()"

FOR_OWNERS = {
    "flux submit --flags=waitable true": "waitable jobs",
    "flux submit --flags=novalidate true": "the flag novalidate",
    "flux submit --urgency=17 true": "urgency above 16",
    f"flux job urgency {HELD} 17": "urgency above 16",
    "flux run -S exec.test.run_duration=0.01s true": "the job attributes exec.test",
    "flux kvs put a=1": "the primary KVS namespace",
    "flux kvs ls": "the primary KVS namespace",
    "flux exec -r 0 true": "flux exec",
    "flux dmesg": "flux dmesg",
    "flux cancel --all --user=all --dry-run": "cancelling or signalling the jobs of all users",
    "flux cancel --all; flux queue drain": "flux queue drain",
    "flux queue start debug": "starting, stopping, enabling or disabling queues",
    f"flux update {HELD} duration=5h": "updating a job beyond the limits of its queue",
    f"flux update {RUNNING} duration=5m": "changing the duration of a running job",
    f'{PYTHON} -c "{REGISTER.format("tool")}"': "registering a service",
    "flux run flux kvs put -N primary a=1": "the primary KVS namespace",
    "flux alloc -N1 flux --parent submit --flags=waitable true": "waitable jobs",
    "test $(flux run sh -c 'head -c 11000000 /dev/zero | tr \\\\0 x | fold -w 4000' | wc -c) -gt 11000000": (
        "more than 10 MiB of a job's output in the KVS"
    ),
}
FOR_EVERYBODY = [
    "flux run --mock=0.01s",
    "flux run --urgency=16 true && flux jobs -a && flux job last && flux job info $(flux job last) jobspec",
    "flux resource list && flux resource status && flux queue list && flux queue status && flux uptime",
    f"flux update {HELD} duration=1h && flux job urgency {HELD} 16 && flux cancel --all",
    "flux run sh -c 'flux kvs put a=1 && flux kvs get a'",
    f"flux exec --jobid={RUNNING} true && flux cancel --all",
    f'{PYTHON} -c "{REGISTER.format("$(id -u)-tool")}"',
    "flux alloc -N1 sh -c 'flux submit --flags=waitable --urgency=20 true && flux job wait --all && flux dmesg'",
]


@contextlib.contextmanager
def start(directory, role):
    with pytest_flux.start(broker="embedded", cluster=write_site(directory.mktemp("site")), role=role) as flux:
        # Connect now, or the connection would count as a leak of the first test.
        flux.client.flush()
        yield flux


@pytest.fixture(scope="module")
def guest(tmp_path_factory):
    with start(tmp_path_factory, "guest") as flux:
        yield flux


@pytest.fixture(scope="module")
def owner(tmp_path_factory):
    with start(tmp_path_factory, "owner") as flux:
        yield flux


def reports_of(flux, command):
    before = len(flux.log)
    flux.run(command, check=True, timeout=60)
    flux.cancel_all()
    return set(re.findall(f"{NEEDS_OWNER}(.*)", flux.log[before:]))


def marked(commands):
    return [
        pytest.param(each, marks=[pytest.mark.slow] * bool(re.search("alloc|&&|fold", each))) for each in commands
    ]


@pytest.mark.parametrize("command", marked(FOR_OWNERS))
def test_owner_rights(guest, owner, command):
    assert guest.run(command, timeout=60).returncode
    guest.cancel_all()
    assert reports_of(owner, command) == {FOR_OWNERS[command]}


@pytest.mark.parametrize("command", marked(FOR_EVERYBODY))
def test_guest_rights(guest, owner, command):
    assert reports_of(guest, command) == reports_of(owner, command) == set()


@pytest.mark.parametrize(
    "use",
    [
        lambda flux, job: flux.run(f"flux job info {job} jobspec", check=True),
        lambda flux, job: flux.job(job.id).jobspec,
        lambda flux, job: flux.job(job.id).cancel(),
    ],
    ids=["command", "read", "cancel"],
)
def test_jobs_of_other_users(guest, owner, use):
    job = guest.other_users.submit("1h", urgency=0)
    with pytest.raises((pytest_flux.FluxError, pytest_flux.ProgramFailed), match=r"restricted to|their own jobs"):
        use(guest, job)
    guest.owner.job(job.id).cancel()
    job, before = owner.other_users.submit("1h", urgency=0), len(owner.log)
    use(owner, job)
    assert f"{NEEDS_OWNER}reading or changing another user's job" in owner.log[before:]


@pytest.mark.slow
def test_what_private_mode_hides_is_reported(tmp_path):
    site = write_site(tmp_path, SITE.replace("[access]", "[access]\nprivate-mode = true"))
    with pytest_flux.start(broker="embedded", cluster=site) as flux:
        flux.other_users.submit("1h")
        assert reports_of(flux, "flux jobs") == set()
        assert reports_of(flux, "flux jobs -A") == {"listing other users' jobs, which private mode hides"}
        assert reports_of(flux, "flux job stats") == {"statistics of all jobs, which private mode hides"}


@pytest.mark.slow
def test_events_of_guests_are_dropped(guest, owner):
    with guest.events("tool.") as events:
        guest.run("flux event pub tool.lost && flux event pub --synchronous tool.kept", check=True)
        assert next(iter(events)).topic == "tool.kept"
    assert any("events" in text for text in reports_of(owner, "flux event pub --loopback tool.lost"))


def test_receiving_private_events_is_reported(owner):
    with owner.events("job-exception") as events:
        before = len(owner.log)
        owner.other_users.submit("1h", urgency=0).cancel()
        next(iter(events))
    assert f"{NEEDS_OWNER}receiving the instance's private events, such as job-exception" in owner.log[before:]


@pytest.mark.slow
def test_private_events_of_the_owner_are_hidden(guest):
    with guest.events("tool.") as events:
        guest.owner.run("flux event pub -s --private tool.secret && flux event pub -s tool.public", check=True)
        assert next(iter(events)).topic == "tool.public"


TESTS = """
import pytest
from pytest_flux.faults import drain

def test_waits(flux_instance):
    flux_instance.submit("true", flags="waitable").wait()

def test_controls(flux_instance):
    flux_instance.owner.run("flux queue stop --all && flux kvs put a=1", check=True)
    flux_instance.start_queue()
    flux_instance.drain("node1")
    flux_instance.faults.add(drain(rank=3))
    flux_instance.program("solver")
    flux_instance.run("flux submit solver", check=True)
    assert [job.status for job in flux_instance.wait_all()] == ["COMPLETED"]

def test_fails(flux_instance):
    assert flux_instance.submit("false").wait() == 0
"""


@pytest.mark.slow
@pytest.mark.parametrize("admits_guests", [True, False])
def test_summary_names_only_the_tests_that_need_the_owner(pytester, run_pytest, admits_guests):
    write_site(pytester.path, SITE if admits_guests else SITE.replace("allow-guest-user = true", ""))
    pytester.makepyfile(test_it=TESTS)
    options = ("--flux-cluster=site.toml", "--flux-scope=session", "--flux-dump=failed", "--flux-report=run.html")
    result = run_pytest("--flux-broker=embedded", *options)
    result.assert_outcomes(passed=2, failed=1)
    section = re.search(r"\(try --flux-role=guest\) =+\n([^=]*)", result.stdout.str())
    assert (section and section[1]) == (
        "test_it.py::test_waits: waitable jobs\n[needs-owner]\n" if admits_guests else None
    )
