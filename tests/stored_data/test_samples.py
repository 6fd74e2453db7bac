"""Each sample has all that ``record.py:WORKLOAD`` stored, however it is opened."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.instance.rundir_owner import MARKER, identify
from pytest_flux.plugin.features import sweep
from pytest_flux.protocol import release_policy
from tests.findings.support import recorded
from tests.integration import FLUX_START
from tests.stored_data.record import CONFIG, SAMPLES, WORKLOAD

FORMS = sorted((path.parent.name, path.name) for path in SAMPLES.glob("[0-9a-f]*/*"))
each_form = pytest.mark.parametrize(("samples", "form"), FORMS, indirect=["samples"])
NUMBERS = "".join(f"{number}\n" for number in range(1, 2001)).encode()
STATUSES = {
    "hello": "COMPLETED",
    "long": "COMPLETED",
    "failing": "FAILED",
    "canceled": "CANCELED",
    "held": "SCHED",
    "waiting": "SCHED",
}
OUTPUTS = {"hello": (0, b"hello\n", b"warning\n"), "long": (0, NUMBERS, b""), "failing": (3, b"", b"")}
KEYS = {
    "sample.text": b"42",
    "sample.deep.key": b"value",
    "sample.binary": b"\0\xff\r\n",
    "sample.large": NUMBERS,
    "sample.appended": b"onetwo",
    "sample.link": b"42",
}
QUEUES = """\
batch: Job submission is enabled
batch: Scheduling is started
debug: Job submission is disabled: maintenance
debug: Scheduling is stopped
"""
LIST_JOBS = "flux jobs -A -a -no {name}:{status}"
JOBS = "".join(f"{name}:{status}\n" for name, status in sorted(STATUSES.items()))
LIST_DRAINED = "flux resource drain -no {ranks}:{reason}"
DRAINED = "1:bad memory\n"


@pytest.fixture(params=sorted(path.name for path in SAMPLES.glob("[0-9a-f]*")))
def samples(request, tmp_path):
    """A copy of one revision's samples. Their modes are not copied, because the checkout may be read-only."""
    source, copy = SAMPLES / request.param, tmp_path / "samples"
    for path in source.rglob("*"):
        if path.is_file():
            target = copy / path.relative_to(source)
            target.parent.mkdir(0o700, parents=True, exist_ok=True)
            shutil.copyfile(path, target)
    return copy


@pytest.fixture
def config(tmp_path):
    """The option that gives a broker the queues of the samples."""
    path = tmp_path / "config.toml"
    path.write_text(CONFIG)
    return f"--config-path={path}"


def contents_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def assert_whole(flux):
    assert flux.run(f"{LIST_JOBS} | sort").stdout == JOBS
    ids = dict(line.split() for line in flux.run("flux jobs -A -a -no '{name} {id.dec}'").stdout.splitlines())
    for name, expected in OUTPUTS.items():
        job = flux.job(int(ids[name]))
        assert (job.returncode, *job.output()) == expected
    assert {key: flux.kvs.get(key) for key in KEYS} == KEYS
    assert flux.run("flux queue status").stdout == QUEUES
    assert flux.run(LIST_DRAINED).stdout == DRAINED


def restart_settings(stored, tmp_path):
    """The settings for a restart from a statedir, a kept directory or a dump."""
    if stored.is_file():
        return {"statedir": tmp_path / "state", "attrs": {"content.restore": str(stored)}}
    return {"statedir": stored / "state" if stored.name == "kept" else stored}


def assert_pending_jobs_run(flux):
    held, waiting = (flux.run(f"flux jobs -A --name={name} -no {{id.dec}}").stdout for name in ("held", "waiting"))
    flux.run(f"flux queue start --queue=debug && flux job urgency {int(held)} default", check=True)
    assert [flux.job(int(each)).output().stdout for each in (held, waiting)] == [b"released\n", b"started\n"]


def test_the_samples_are_present():
    """Without them, the other tests would be skipped."""
    revisions, forms = (
        ("cd2df29", "5f89c19c", "ae90c7d3", "b08d5a92", "3477f077", "5524f2e6"),
        ("dump.tar.gz", "statedir", "kept"),
    )
    assert {(revision, form) for revision in revisions for form in forms} <= set(FORMS)
    # Later versions cannot write this format.
    assert {("cd2df29", "dump.tar.lz4"), ("5f89c19c", "dump.tar.lz4")} <= set(FORMS)


@each_form
def test_open_dump(samples, form):
    with pytest_flux.open_dump(samples / form) as dump:
        jobs = {job.name: job for job in dump.jobs()}
        assert {name: job.status for name, job in jobs.items()} == STATUSES
        assert {name: (jobs[name].returncode, jobs[name].stdout, jobs[name].stderr) for name in OUTPUTS} == OUTPUTS
        assert {key: dump.kvs.get(key) for key in KEYS} == KEYS
        queues = dump.kvs.get_json("checkpoint.job-manager")["queue"]
        assert [(queue["name"], queue["enable"], queue["start"]) for queue in queues] == [
            ("batch", True, True),
            ("debug", False, False),
        ]
        assert "bad memory" in dump.kvs.get_text("resource.eventlog")
        assert dump.problems == []


@pytest.mark.slow
@each_form
def test_recovery(samples, form, config):
    before = contents_of(samples)
    with (
        recorded() as found,
        pytest_flux.start(broker="embedded", recovery=samples / form, broker_opts=[config]) as flux,
    ):
        assert_whole(flux)
    assert "state-damaged" not in [finding.code for finding in found]
    assert contents_of(samples) == before


@pytest.mark.slow
@each_form
def test_recovery_with_flux_start(samples, form, config):
    script = f"""
        {LIST_JOBS} | sort
        flux job attach --read-only $(flux jobs -A -a --name=long -no {{id}})
        flux kvs get sample.link
        flux queue status
        {LIST_DRAINED}
    """
    options = ["--broker=embedded", "-s1", config, f"--recovery={samples / form}"]
    done = subprocess.run([*FLUX_START, *options, "sh", "-ec", script], capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout) == (0, f"{JOBS}{NUMBERS.decode()}42\n{QUEUES}{DRAINED}"), done.stderr


@pytest.mark.slow
@each_form
def test_restart(samples, form, config, tmp_path):
    settings = restart_settings(samples / form, tmp_path)
    with recorded() as found, pytest_flux.start(2, broker="embedded", broker_opts=[config], **settings) as flux:
        assert_whole(flux)
        saved = [int(word) for word in flux.run("flux jobs -A -a -no {id.dec}").stdout.split()]
        job = flux.submit(["echo", "new"])
        assert (job.output().stdout, job.ranks) == (b"new\n", [0])
        assert job.id > max(saved)
        assert_pending_jobs_run(flux)
    assert "state-damaged" not in [finding.code for finding in found]
    with pytest_flux.open_dump(settings["statedir"]) as dump:
        completed = dict.fromkeys(["echo", "held", "waiting"], "COMPLETED")
        assert {job.name: job.status for job in dump.jobs()} == STATUSES | completed


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.since(release_policy.FULLY_TESTED)
@pytest.mark.parametrize("form", ["statedir", "dump.tar.gz"])
@pytest.mark.parametrize("writer", ["embedded", "real"])
def test_each_broker_restarts_from_the_data_of_the_other(system_flux, writer, form, config, tmp_path):
    first, second = ("embedded", system_flux) if writer == "embedded" else (system_flux, "embedded")
    stored = tmp_path / form
    settings = {"statedir": stored} if form == "statedir" else {"attrs": {"content.dump": str(stored)}}
    with pytest_flux.start(2, broker=first, broker_opts=[config], **settings) as flux:
        flux.run(["sh", "-ec", WORKLOAD], check=True)
    with pytest_flux.start(2, broker=second, broker_opts=[config], **restart_settings(stored, tmp_path)) as flux:
        assert_whole(flux)
        assert_pending_jobs_run(flux)


@pytest.mark.skipif(not identify(os.getpid()).boot, reason="the system has no boot id")
def test_a_sweep_removes_a_kept_directory_only_on_request(samples, monkeypatch):
    marker = json.loads((samples / "kept" / MARKER).read_text())
    kept = (samples / "kept").rename(samples / Path(marker["rundir"]).name)
    kept.chmod(0o700)
    # A sweep spares any directory of another machine or path. So make this one belong to a session that has ended
    # here, without adding a field that its version did not write.
    here = {**identify(os.getpid())._asdict(), "pid": 1 << 30, "rundir": str(kept)}
    (kept / MARKER).write_text(json.dumps({name: here.get(name, value) for name, value in marker.items()}))
    monkeypatch.setattr("pytest_flux.instance.rundir_owner.is_local", lambda _: True)
    before = contents_of(kept)

    assert list(sweep._sweep_directory(str(samples), kept=False)) == []
    assert contents_of(kept) == before
    assert list(sweep._sweep_directory(str(samples), kept=True)) == [f"directory {kept}: removed"]
