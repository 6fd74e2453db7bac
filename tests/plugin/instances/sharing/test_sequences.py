"""``restore=False``: tests that build on each other. ``../lifetimes/`` combines it with scopes and options."""

import pytest

STEPS = """
        import os, subprocess, pytest, pytest_flux
        from pytest_flux.system.process_table import has_exited

        flux = pytest_flux.flux_instance(scope="module", restore=False)
        seen = {}
"""


def test_jobs_keys_and_programs_stay_until_the_scope_ends(run, pytester, engine):
    pytester.makepyfile(
        test_later="""
        from test_it import flux, has_exited, seen

        def test_another_scope(flux):
            assert has_exited(seen["program"])
            assert "key" not in flux.kvs.ls()
        """
    )
    source = """
        def test_start(flux):
            flux.kvs.put("key", "1")
            seen["job"] = flux.submit(["sleep", "600"])
            seen["job"].wait_event("start")
            seen["program"] = int(flux.run("sleep 600 </dev/null >/dev/null 2>&1 & echo $!").stdout)

        def test_continue(flux):
            assert flux.kvs.get_text("key") == "1"
            assert not has_exited(seen["program"])
            assert [job.id for job in flux.jobs] == [seen["job"].id]
            assert flux.rpc("job-manager.stats-get")["active_jobs"] == 1
    """
    run(STEPS + source, f"--flux-broker={engine}", "--flux-strict").assert_outcomes(passed=3)


@pytest.mark.slow
def test_the_sequence_continues_after_a_test_with_other_settings(run):
    source = """
        other = pytest_flux.flux_instance(scope="module", restore=False)

        def test_start(flux): flux.kvs.put("key", "1")

        @pytest.mark.flux(size=2)
        def test_between(flux): assert "key" not in flux.kvs.ls()

        def test_other_fixture(other): assert "key" not in other.kvs.ls()

        def test_continue(flux): assert "key" in flux.kvs.ls()
    """
    run(STEPS + source, "--flux-max-instances=1").assert_outcomes(passed=4)


@pytest.mark.slow
def test_a_marker_with_a_statedir_does_not_make_the_instance_private(run):
    source = """
        import pytest

        pytestmark = pytest.mark.flux(restore=False, statedir="state")

        def test_stop(flux_instance):
            flux_instance.kvs.put("key", "1")
            flux_instance.stop()

        def test_start(flux_instance):
            assert not flux_instance.is_running
            flux_instance.start()

        def test_continue(flux_instance): assert "key" in flux_instance.kvs.ls()
    """
    run(source, "--flux-scope=module").assert_outcomes(passed=3)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop()", "kill(rank=0); flux.brokers[0].wait()"])
def test_after_a_stop_the_report_has_the_log_and_commands_reach_no_instance(run, end):
    source = f"""
        def test_stop(flux):
            flux.run(["flux", "logger", "last words".upper()], check=True)
            flux.{end}

        def test_environment(flux):
            assert not os.path.exists(os.environ["FLUX_URI"].removeprefix("local://"))

        def test_fails(flux): flux.getattr("size")
    """
    result = run(STEPS + source, "--flux-environ=session")
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["*_ test_fails _*", "*flux: log of rank 0 (flux)*", "*LAST WORDS"])


@pytest.mark.slow
def test_bad_days_skip_a_sequence(run):
    pytest.importorskip("time_machine")
    result = run(STEPS + "\n        def test_it(flux): pass", "--flux-bad-days=1", "-rs")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["*restore=False keeps one instance, but each bad day needs a new instance*"])


@pytest.mark.slow
def test_other_instances_do_not_inherit_the_rundir_of_a_waiting_sequence(run):
    source = """
        import os, pytest

        pytestmark = pytest.mark.flux(rundir="run", restore=False)

        def test_start(flux_instance): flux_instance.kvs.put("key", "1")

        @pytest.mark.flux(fresh=True)
        def test_private(flux_instance): assert flux_instance.settings.rundir is None

        def test_factory(flux_instance_factory): assert flux_instance_factory().settings.rundir is None

        @pytest.mark.flux(size=2)
        def test_other_settings(flux_instance): assert flux_instance.settings.rundir is None

        def test_continue(flux_instance): assert "key" in flux_instance.kvs
    """
    run(source, "--flux-scope=module").assert_outcomes(passed=5)
