"""The report of a failed test says where virtual time may be the cause."""

import pytest


def test_python_that_saw_the_real_date(run):
    source = """
        import sys, pytest

        pytestmark = pytest.mark.flux(clock="manual")

        def test_off_the_clock(flux_instance):
            assert not flux_instance.submit([sys.executable, "-c", ""]).wait()

        def test_on_the_clock(flux_instance):
            with flux_instance.clock.follow(processes=True):
                assert not flux_instance.submit([sys.executable, "-c", ""]).wait()

        def test_stand_in(flux_instance):
            assert not flux_instance.submit([flux_instance.program("solver").path, "input.py"]).wait()
        """
    result = run(source)
    result.assert_outcomes(failed=3)
    result.stdout.fnmatch_lines(["*_ test_off_the_clock _*", "*sees the real date*", "*_ test_on_the_clock _*"])
    assert result.stdout.str().count("sees the real date") == 1


@pytest.mark.slow
def test_a_timeout_command_that_virtual_time_ended(run):
    source = """
        import pytest

        @pytest.mark.flux(clock="auto")
        @pytest.mark.parametrize("expected", [0, 124])
        def test(flux_instance, expected):
            assert flux_instance.submit("timeout 60 sleep 1h").wait().returncode == expected
        """
    result = run(source)
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*- flux: observed -*", "* virtual time ended a `timeout` command after 60 s; *"])


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--capture=fd", "--capture=no", "-n1"])
@pytest.mark.heavy
def test_a_stalled_subprocess_is_explained_while_it_hangs(pytester, option):
    source = """
        import os, subprocess, time, pytest

        @pytest.mark.flux(broker="embedded", clock="manual", timeout=3)
        def test(flux_instance):
            with flux_instance.environ(), subprocess.Popen(["flux", "run", "sleep", "1h"]):
                deadline = time.monotonic() + 30
                # pytester sends the stderr of this run to that file.
                while not (is_told := os.path.getsize("stderr")) and time.monotonic() < deadline:
                    time.sleep(0.1)
                flux_instance.wait_all()
            assert is_told
        """
    pytester.makepyfile(source)
    result = pytester.runpytest_subprocess(option)
    result.assert_outcomes(passed=1)
    assert result.stderr.str().count("nothing is moving the manual clock") == 1


@pytest.mark.slow
def test_following_the_clock_of_an_instance_that_the_test_has_not_entered(run):
    source = """
        import subprocess, time, pytest

        @pytest.mark.flux(broker="embedded", clock="manual", stall_timeout=3)
        def test(flux_instance):
            with flux_instance.environ():
                other = flux_instance()
            flux_instance.submit_mock("1h")
            with other.clock.follow():
                while subprocess.check_output(["flux", "jobs", "-n"]):
                    time.sleep(60)
        """
    result = run(source)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*likely remedy: *follows the clock of another instance*other.environ()*"])
    result.stdout.no_fnmatch_line("*Wait inside*")


@pytest.mark.slow
@pytest.mark.heavy
def test_a_tool_whose_own_instance_is_off_the_clock(run):
    source = """
        import subprocess, pytest

        @pytest.mark.flux(clock="manual", timeout=8)
        def test_inside(flux_instance):
            flux_instance.program("solver", takes="2h")
            with flux_instance.environ(), flux_instance.clock.follow():
                subprocess.run(["flux", "start", "flux", "run", "solver"], check=True)

        def test_outside(flux_instance):
            subprocess.run(["sleep", "60"], timeout=0.1)
        """
    result = run(source, "--flux-environ=no")
    result.assert_outcomes(failed=2)
    result.stdout.fnmatch_lines(["E *own `flux start` shares the clock only *processes=True*"])
    result.stdout.fnmatch_lines(["* no job has reached this instance", "*_ test_outside _*", "* is not inside *"])
