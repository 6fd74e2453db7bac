"""In an attached instance, the jobs of a test end with it, and all other jobs are spared."""

import pytest

import pytest_flux

pytestmark = pytest.mark.slow

SUPPORT = """
    import os, subprocess

    def submit(name, *options, **variables):
        command = ["flux", "submit", "--urgency=0", f"--job-name={name}", *options, "true"]
        return subprocess.check_output(command, env={**os.environ, **variables}, text=True).strip()

    def from_terminal(name, *options):
        return submit(name, "--env=-PYTEST_*", *options)

    def active():
        return sorted(subprocess.check_output(["flux", "jobs", "-no{name}"], text=True).split())
"""


@pytest.fixture
def existing(engine, pytester):
    """An instance that pytest runs in, with a job of the user."""
    pytester.makepyfile(support=SUPPORT)
    with pytest_flux.start(broker=engine, cores=4) as flux, flux.environ():
        flux.submit(["true"], name="production", urgency=0)
        yield flux


def active(flux):
    return sorted(job.name for job in flux.jobs if job.state != "INACTIVE")


@pytest.mark.parametrize("scope", ["function", "session"])
def test_jobs_end_with_their_test(run, existing, scope):
    source = """
        import pytest
        from support import *

        @pytest.fixture
        def earlier():
            job = submit("fixture")
            yield
            subprocess.run(["flux", "cancel", job], check=True)

        def test_leaves(earlier, flux_instance):
            flux_instance.submit(["sleep", "600"], name="running").wait("RUN")
            flux_instance.submit(["true"], name="bare", environment={}, urgency=0)
            flux_instance.submit_mock("1h", name="mock")
            flux_instance.run("flux submit --urgency=0 --job-name=run true", env={"PATH": os.defpath}, check=True)
            submit("command")
            from_terminal("terminal")
            submit("other-pytest", PYTEST_FLUX_SUBMITTER="0123.4567")
            names = {job.name for job in flux_instance.jobs} - {"fixture"}
            assert names == {"running", "bare", "mock", "run", "command"}
            assert "submitter" not in flux_instance.jobs.summary(full=True).lower()
            from_terminal("unknown", "--env=-*")
            flux_instance.stop()

        def test_later(flux_instance):
            assert active() == ["other-pytest", "production", "terminal", "unknown"]
    """
    run(source, "--flux-attach", "-oflux_isolate=false", f"--flux-scope={scope}").assert_outcomes(passed=2)
    assert active(existing) == ["other-pytest", "production", "terminal", "unknown"]


def test_jobs_of_the_bindings_need_no_environment(pytester, existing):
    pytester.makepyfile("""
        from support import *

        def test_leaves(flux_instance):
            handle = flux_instance.handle()
            import flux.job
            jobspec = flux.job.JobspecV1.from_command(["true"])
            jobspec.environment = {}
            ids = [flux.job.submit(handle, each, urgency=0) for each in (jobspec, jobspec.dumps())]
            with flux.job.FluxExecutor() as executor:
                ids.append(executor.submit(jobspec).jobid())
            assert [job.id for job in flux_instance.jobs] == ids
            assert not jobspec.environment

        def test_later(flux_instance):
            assert active() == ["production"]
    """)
    pytest.importorskip("cffi")
    pytester.runpytest_subprocess("--flux-attach", "-Werror::UserWarning").assert_outcomes(passed=2)


def test_jobs_of_fixtures_and_steps_end_with_them(run, pytester, existing):
    pytester.makeconftest("""
        from support import *
        submit("conftest")
    """)
    source = """
        import pytest, pytest_flux
        from support import *

        wide = pytest_flux.flux_instance(scope="module")
        steps = pytest_flux.flux_instance(scope="class", restore=False)

        @pytest.fixture(scope="class")
        def server(wide):
            wide.submit(["true"], name="server", urgency=0)
            submit("helper")

        def test_without_instance():
            submit("plain")

        @pytest.mark.parametrize("turn", range(2))
        class TestServer:
            def test_it(self, wide, server, turn):
                assert active() == ["conftest", "helper", "plain", "production", "server"]
                submit("test")

        class TestSteps:
            def test_first(self, steps):
                submit("step")

            def test_second(self, steps):
                assert active() == ["conftest", "plain", "production", "step"]

        def test_later(flux_instance):
            assert active() == ["conftest", "plain", "production"]
    """
    run(source, "--flux-attach", "-oflux_isolate=false").assert_outcomes(passed=6)
    assert active(existing) == ["production"]


def test_a_block_that_spans_tests_marks_the_jobs_of_each(run, existing):
    source = """
        import pytest
        from support import *

        @pytest.fixture(scope="module")
        def inside(flux_instance):
            with flux_instance.environ():
                submit("server")
                yield

        @pytest.mark.parametrize("turn", range(2))
        def test_it(inside, turn):
            assert active() == ["production", "server"]
            submit("test")
    """
    run(source, f"--flux-uri={existing.uri}", "--flux-scope=session").assert_outcomes(passed=2)
    assert active(existing) == ["production"]


@pytest.mark.parametrize(
    ("ending", "option", "left"),
    [
        ("raise KeyboardInterrupt", "-n0", []),
        ("os._exit(1)", "-n1", []),
        ("assert False", "--flux-environ=session", []),
        ("pass", "--flux-keep-jobs", ["test"]),
    ],
)
def test_endings(run, existing, ending, option, left):
    source = f"""
        from support import *

        def test_it(flux_instance):
            flux_instance.submit(["true"], name="test", urgency=0)
            {ending}
    """
    run(source, f"--flux-uri={existing.uri}", option)
    assert [job.name for job in existing.jobs] == ["production", "test"]
    assert active(existing) == ["production", *left]


def test_cancel_all_and_faults_spare_other_jobs(run, existing):
    source = """
        import pytest
        from pytest_flux.faults import kill
        from support import *

        @pytest.mark.parametrize("selector", [1, "solver"])
        def test_it(flux_instance, selector):
            command = "flux submit --env=-PYTEST_* --job-name=solver sleep 600"
            other = flux_instance.job(flux_instance.run(command, check=True).stdout.strip())
            other.wait("RUN")
            flux_instance.faults.add(kill(job=selector))
            assert flux_instance.submit(["sleep", "600"], name="solver", environment=BARE).wait().returncode == 137
            submit("waiting")
            flux_instance.cancel_all()
            assert [job.status for job in flux_instance.wait_all()] == ["FAILED", "CANCELED"]

        BARE = {"PATH": os.defpath}
    """
    run(source, "--flux-attach").assert_outcomes(passed=2)
    assert active(existing) == ["production", "solver", "solver"]


def test_workers_spare_each_others_jobs(run, existing):
    source = """
        import pathlib, time
        from support import *

        def meet(name, other):
            pathlib.Path(name).touch()
            while not os.path.exists(other):
                time.sleep(0.01)

        def test_cancels(flux_instance):
            meet("started", "submitted")
            flux_instance.cancel_all()
            flux_instance.submit(["true"], name="first", urgency=0)

        def test_waits(flux_instance):
            meet("waiting", "started")
            job = flux_instance.submit(["true"], name="second", urgency=0)
            meet("submitted", "submitted")
            while not flux_instance.run("flux jobs -f canceled --name=first -n").stdout:
                time.sleep(0.1)
            assert job.state != "INACTIVE"
    """
    run(source, "--flux-attach", "-n2").assert_outcomes(passed=2)
    assert active(existing) == ["production"]


@pytest.mark.parametrize("scope", ["function", "session"])
def test_a_job_that_a_fault_has_held_back_never_starts(run, existing, scope):
    source = """
        import pytest
        from pytest_flux.faults import stop_queue

        @pytest.mark.parametrize("turn", range(2))
        def test_it(flux_instance, turn):
            flux_instance.faults.add(stop_queue())
            flux_instance.submit(["true"])
    """
    run(source, "--flux-attach", f"--flux-scope={scope}").assert_outcomes(passed=2)
    assert [job.status for job in existing.jobs[1:]] == ["CANCELED"] * 2
    assert "alloc" not in existing.run("flux job last 2 | xargs -n1 flux job eventlog", check=True).stdout
