"""Jobs and stand-in programs belong to one test, also if tests share an instance."""

from __future__ import annotations

import pytest

import pytest_flux

SHARED = """
    import shutil, pytest

    @pytest.fixture(scope="module")
    def server(flux_instance):
        flux_instance.program("lasting")
        return flux_instance.submit(["true"], urgency="hold")

    @pytest.mark.parametrize("name", ["one", "two"])
    def test(flux_instance, server, name):
        assert shutil.which("lasting") and not shutil.which("solver")
        assert flux_instance.jobs == []
        flux_instance.program("solver")
        flux_instance.submit(["solver"], name=name)
        flux_instance.wait_all()
        flux_instance.run(f"flux job purge -f {flux_instance.jobs[0]}", check=True)
        flux_instance.cancel_all()
        assert [(job.name, job.status) for job in flux_instance.jobs] == [(name, "COMPLETED")]
        assert server.state == "SCHED"
"""


@pytest.mark.slow
@pytest.mark.parametrize("clock", [None, "manual"])
def test_shared_instance(run, clock):
    source = f"{SHARED}\n    pytestmark = pytest.mark.flux(clock={clock!r})"
    run(source, "--flux-scope=module", "--flux-strict").assert_outcomes(passed=2)


def test_shared_instance_of_each_engine(run, engine):
    run(SHARED, "--flux-scope=module", f"--flux-broker={engine}").assert_outcomes(passed=2)


@pytest.mark.slow
def test_attached_instance(run):
    source = """
        def test(flux_instance):
            solver = flux_instance.program("solver")
            job = flux_instance.submit(["solver"])
            assert flux_instance.wait_all() == [job] == [solver.calls[0].job]
            flux_instance.cancel_all()
    """
    with pytest_flux.start(broker="embedded") as flux:
        earlier = flux.submit(["true"], urgency="hold")
        run(source, f"--flux-uri={flux.uri}").assert_outcomes(passed=1)
        assert earlier.state == "SCHED"


@pytest.mark.slow
def test_failures(run, pytester):
    source = '''
        def test_function(flux_instance):
            def check(call):
                assert call.argv == ["solver", "--fast"]

            flux_instance.program("solver", check)
            flux_instance.run("solver --slow")

        def test_snapshot(flux_instance, tmp_path):
            flux_instance.submit(["touch", tmp_path / "new"])
            assert flux_instance.wait_all().summary() == """
                #1 touch: COMPLETED
                    command: touch <tmp>/old
                    request: 1 task, 1 core
            """
    '''
    result = run(source)
    result.assert_outcomes(passed=1, errors=1, failed=1)
    result.stdout.fnmatch_lines(["_* teardown *test_function*", "E*'--slow' != '--fast'"])
    diff = ["E*#1 touch: COMPLETED", "E*-    command: touch <tmp>/old", "E*+    command: touch <tmp>/new"]
    result.stdout.fnmatch_lines(diff, consecutive=True)


@pytest.mark.slow
def test_report_of_a_failed_batch_job(run, engine):
    source = """
        def test(flux_instance):
            flux_instance.run("flux batch -n1 --wrap 'flux run true; flux run -o output.stdout.path=log vasp_std'")
            assert flux_instance.wait_all(120)[0].status == "COMPLETED"
    """
    result = run(source, f"--flux-broker={engine}")
    result.stdout.fnmatch_lines(
        ["stdout and stderr (written to */flux-*.out):", "*exit code 127*", "inner job *", "    vasp_std: failed*127"]
    )
    result.stdout.no_fnmatch_line("*true: completed*")
