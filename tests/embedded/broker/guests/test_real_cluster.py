"""``--flux-uri`` as a guest who cannot become the owner.

``PYTEST_FLUX_SYSTEM_INSTANCE`` names a real system instance to test against as well, as an ordinary user.
It needs three free cores: two for pytest's workers, and one for their jobs.
"""

import os
import shutil

import pytest

import pytest_flux
from pytest_flux.instance.attached import attached_instance


@pytest.fixture(params=["embedded", pytest.param("system", marks=pytest.mark.system_flux)])
def uri(request, short_path):
    if request.param == "system":
        yield os.environ.get("PYTEST_FLUX_SYSTEM_INSTANCE") or pytest.skip("PYTEST_FLUX_SYSTEM_INSTANCE is not set")
        return
    with pytest_flux.start(2, broker="embedded", role="guest", conf={"access": {"private-mode": True}}) as flux:
        # A login node is not rank 0, and there is no owner's socket beside the link.
        link = short_path / "local"
        link.symlink_to(f"{flux.rundir}/local-1")
        yield f"local://{link}"


@pytest.fixture
def attach(uri):
    instances = []

    def connect():
        instances.append(attached_instance(uri, pytest_flux.Settings()))
        instances[-1].start()
        return instances[-1]

    yield connect
    for instance in instances:
        instance.cancel_all()
        instance.stop()


def test_a_test_touches_only_its_own_jobs(attach):
    test, terminal = attach(), attach()
    production = terminal.submit("true", urgency=0)
    bare = test.submit("true", urgency=0, environment={"A": "1"})
    by_command = test.job(test.run("flux submit --urgency=0 true", check=True).stdout.strip())
    assert test.jobs == [bare, by_command]
    test.cancel_all()
    last = test.submit("true")
    assert [job.status for job in test.wait_all()] == ["CANCELED", "CANCELED", "COMPLETED"]
    assert test.job(last.id) == last
    assert production.state != "INACTIVE"


@pytest.mark.slow
def test_a_job_of_unknown_origin_is_not_dropped_silently(attach):
    test = attach()
    job = test.job(test.run("flux submit --env=-* --urgency=0 true", check=True).stdout.strip())
    job.cancel()
    with pytest.warns(UserWarning, match=f"job {job} has no environment"):
        assert test.jobs == []


TESTS = """
import pytest

@pytest.mark.flux(size=4)
def test_other_size(flux_instance):
    pass

def test_job(flux_instance):
    job = flux_instance.submit(["echo", "hello"])
    assert job.output(text=True).stdout == "hello\\n"

def test_fails(flux_instance):
    flux_instance.run("flux run --job-name=ours false", check=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("-n", "2", "--flux-workers")], ids=["serial", "workers"])
def test_a_run_and_its_reports(pytester, attach, uri, options):
    attach().submit("true", urgency=0, job_name="production")
    pytester.makepyfile(test_it=TESTS)
    result = pytester.runpytest_subprocess(f"--flux-uri={uri}", "--flux-report=run.html", *options, timeout=300)
    result.assert_outcomes(passed=1, failed=1, skipped=1)
    for report in (result.stdout.str(), (pytester.path / "run.html").read_text()):
        assert "ours" in report
        assert "production" not in report
    result.stdout.fnmatch_lines(["*flux: job * (flux_instance)*"])


@pytest.mark.slow
def test_workers_do_not_take_the_whole_cluster(pytester, uri):
    result = pytester.runpytest_subprocess(f"--flux-uri={uri}", "-n", "auto", "--flux-workers", timeout=120)
    result.stderr.fnmatch_lines(["*-n auto would take every core*"])


@pytest.mark.slow
@pytest.mark.system_flux
def test_jobs_run_after_loading_a_c_plugin_in_pedantic_mode(system_flux, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{os.path.dirname(shutil.which(system_flux))}")
    with pytest_flux.start(broker="embedded", pedantic=True) as flux:
        flux.run("flux jobtap load alloc-check.so && flux run true", check=True, timeout=120)
