"""check() names a warning signal, or the end of a script, as the cause of a failure."""

import pytest

import pytest_flux
from pytest_flux import JobFailed
from tests.parity.batch_jobs import submit

WARNED = "-t1h --signal=USR1@5m"
SENT = "the warning signal (--signal=USR1@5m) was sent, so "
SHUT_DOWN = "the warning signal (--signal=USR1@5m) shut down all nodes but the first, so "

pytestmark = [
    pytest.mark.slow,
    pytest.mark.flux(broker="embedded", clock="manual", conf={"fake-resources": {"nnodes": 2, "cores-per-node": 2}}),
]


def run(flux, directory, script, options):
    job = submit(flux, directory, script, options)
    flux.wait_all()
    return job


def problems(job):
    with pytest.raises(JobFailed) as caught:
        job.check()
    return [str(each) for each in caught.value._findings]


def test_the_warning_kills_a_step_and_its_script(flux_instance, tmp_path):
    job = run(flux_instance, tmp_path, "flux run sleep 10h", f"-N1 {WARNED}")
    step, script = problems(job)
    assert step.startswith(f"{SENT}step {job.jobs[0]} (sleep) failed with exit code 138")
    assert script.startswith(f"{SENT}job {job} (job.sh) failed with exit code 138")
    job.check(ignore=r"^(step|job) \S+ \S+ failed with exit code 138")
    job.check(ignore="the warning signal")


def test_the_warning_of_a_job_follows_its_time_limit(flux_instance):
    job = flux_instance.job(flux_instance.run(f"flux submit {WARNED} sleep 10h", check=True).stdout.strip())
    job.wait_event("start")
    flux_instance.run(f"flux update {job.id} duration=30m", check=True)
    flux_instance.wait_all()
    assert problems(job)[0].startswith(SENT)


def test_the_same_exit_code_before_the_warning(flux_instance, tmp_path):
    job = run(flux_instance, tmp_path, "flux run sh -c 'exit 138'", f"-N1 {WARNED}")
    assert [each.split()[0] for each in problems(job)] == ["step", "job"]


def test_the_warning_takes_the_node_of_a_step(flux_instance, tmp_path):
    job = run(
        flux_instance, tmp_path, "trap '' USR1\nflux run -N2 sh -c 'trap \"\" USR1; sleep 10h'", f"-N2 {WARNED}"
    )
    assert problems(job)[0].startswith(f"{SHUT_DOWN}step {job.jobs[0]} (sh) failed: node failure")


def test_only_a_request_that_would_have_fitted_is_blamed_on_the_warning(flux_instance, tmp_path):
    script = "trap 'sleep 10; flux run -N2 true; flux run -N3 true' USR1\nsleep 10h &\nwait"
    fits, too_large, *_ = problems(run(flux_instance, tmp_path, script, f"-N2 {WARNED}"))
    assert fits.startswith(SHUT_DOWN)
    assert too_large.startswith("step ")


def test_a_failing_script_abandons_its_steps(flux_instance, tmp_path):
    script = """
        id=$(flux submit -N1 sleep 10h); sleep 1; flux cancel $id; sleep 1
        flux submit --cc=1-2 -N1 sleep 10h; sleep 1
        exit 75
    """
    canceled, running, pending, _ = problems(run(flux_instance, tmp_path, script, "-N1"))
    assert canceled.startswith("step ")
    assert running.startswith("when the script ended, step ")
    assert pending.startswith("the script ended first, so step ")


@pytest.mark.parametrize("option", ["", "--dependency=afterany:$(flux getattr jobid)"])
def test_a_script_resubmits_itself_without_parent(flux_instance, tmp_path, option):
    script = f"[ -e again ] && exec sleep 10h\ntouch again\nflux batch -N1 {option} job.sh"
    assert any("`flux --parent batch`" in each for each in problems(run(flux_instance, tmp_path, script, "-N1")))


@pytest.mark.parametrize(("name", "is_named"), [("job.sh", True), ("$0", True), ("--wrap true", False)])
def test_a_resubmission_outlasts_its_own_instance(flux_instance, tmp_path, name, is_named):
    script = f"if true; then\nflux batch -N1 -t2h {name}\nelse\nexit 1\nfi"
    rejection, failure = problems(run(flux_instance, tmp_path, script, "-N1 -t1h"))
    assert ("`flux --parent batch`" in rejection) == is_named
    assert f"(`flux batch -N1 -t2h {name}`)" in failure


def test_the_prompt_is_no_change_of_the_environment(flux_instance, tmp_path, monkeypatch):
    monkeypatch.setenv("PS1", "$ ")
    monkeypatch.setenv("PSM2_DEVICES", "self")
    run(flux_instance, tmp_path, "unset PSM2_DEVICES\nflux run true", "-N1")
    summary = flux_instance.jobs.summary(full=True)
    assert ("-PSM2_DEVICES" in summary, "-PS1" in summary) == (True, False)


def test_both_brokers_name_the_causes(engine, tmp_path):
    script = "flux run -t1h --signal=USR1@3598s sleep inf\nflux submit --urgency=hold true\nexit 75"
    with pytest_flux.start(broker=engine) as flux:
        found = problems(run(flux, tmp_path, script, "-N1"))
    assert found[0].startswith("the warning signal (--signal=USR1@3598s) was sent, so step ")
    assert found[1].startswith("the script ended first, so step ")
