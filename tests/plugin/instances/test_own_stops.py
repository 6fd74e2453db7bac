"""Filters, reports, hooks and the environment follow an instance that its test stops or restarts."""

import tarfile

import pytest

pytestmark = pytest.mark.slow


def test_filters_see_a_stopped_instance(run):
    source = """
        import shutil, pytest, pytest_flux

        @pytest.mark.flux(findings="error:job-failed")
        def test_block(flux_instance_factory):
            with flux_instance_factory() as flux:
                flux.submit(["false"]).wait()

        @pytest.mark.flux(findings="error:job-failed")
        def test_restart(flux_instance):
            flux_instance.submit(["false"]).wait()
            flux_instance.stop()
            flux_instance.start()

        @pytest.mark.flux(findings="error")
        def test_standalone():
            real = shutil.which("false")
            with pytest_flux.start(broker="embedded") as flux:
                flux.program("false")
                flux.submit([real]).wait()

        @pytest.fixture(scope="module")
        def history(flux_instance_factory):
            with flux_instance_factory() as flux:
                flux.submit(["false"]).wait()

        @pytest.mark.flux(findings="error,default:fixture-job-failed,error:job-failed,error:stand-in-unused")
        def test_correct(history, flux_instance):
            flux_instance.program("solver")
            flux_instance.stop()
            with flux_instance:
                flux_instance.program("solver")
                flux_instance.submit(["solver"]).check()

        @pytest.mark.flux(findings="error:job-held")
        @pytest.mark.parametrize("is_saved", [True, False])
        def test_held_job(flux_instance_factory, tmp_path, is_saved):
            with flux_instance_factory(statedir=tmp_path if is_saved else None) as flux:
                job = flux.submit(["true"], urgency=0)
            flux = flux_instance_factory(statedir=tmp_path)
            if is_saved:
                flux.client.jobs.urgency(job.id, 16)
                flux.job(job).check()
    """
    result = run(source)
    result.assert_outcomes(failed=4, passed=2)
    result.stdout.fnmatch_lines(["FAILED *test_held_job[[]False]*"])
    result.stdout.fnmatch_lines(["[[]job-failed] is an error*"] * 2 + ["[[]stand-in-bypassed] is an error*"])


def test_dumps_and_the_page_have_a_stopped_instance(run, pytester):
    source = """
        def test_passes(flux_instance):
            flux_instance.stop()

        def test_fails(flux_instance):
            with flux_instance:
                flux_instance.kvs.put("first", "1")
            with flux_instance:
                flux_instance.kvs.put("second", "1")
                flux_instance.submit(["true"], name="inside".upper()).wait()
                assert False
    """
    result = run(source, "--flux-dump=failed", "--flux-dump-dir=dumps", "--flux-report=page.html")
    result.assert_outcomes(passed=1, failed=1)
    [dump] = (pytester.path / "dumps").iterdir()
    with tarfile.open(dump) as archive:
        assert {"first", "second"} & set(archive.getnames()) == {"second"}
    assert "INSIDE" in (pytester.path / "page.html").read_text(encoding="utf-8")


def test_each_started_instance_gets_the_stopped_hook(run, pytester):
    pytester.makeconftest("""
        def pytest_flux_instance_started(): print("HOOK started")
        def pytest_flux_instance_stopped(instance):
            print("HOOK stopped", instance.is_running, "quorum" in instance.log)
    """)
    source = """
        def test_stops(flux_instance): flux_instance.stop()
        def test_restarts(flux_instance): flux_instance.stop(); flux_instance.start()
        def test_breaks(flux_instance): flux_instance.kill(rank=0)
        def test_interrupts(flux_instance): raise KeyboardInterrupt
    """
    result = run(source, "--flux-scope=module", "-s")
    calls = [line.partition("HOOK ")[2] for line in result.outlines if "HOOK " in line]
    assert calls == ["started", "stopped False True"] * 4


def test_the_environment_follows_a_restart(run):
    source = """
        import os, pytest

        before = dict(os.environ)

        def test_restart(flux_instance, monkeypatch):
            monkeypatch.setenv("PATH", "/x:" + os.environ["PATH"])
            for _ in range(2):
                flux_instance.stop()
                flux_instance.start()
                assert os.environ["FLUX_URI"] == flux_instance.uri

        def test_own_address(flux_instance, monkeypatch):
            monkeypatch.setenv("FLUX_URI", "local:///mine")
            flux_instance.stop()
            flux_instance.start()
            assert os.environ["FLUX_URI"] == "local:///mine"

        @pytest.mark.flux(restore=False)
        class TestSequence:
            def test_stop(self, flux_instance): flux_instance.stop()

            def test_start(self, flux_instance):
                flux_instance.start()
                assert os.environ["FLUX_URI"] == flux_instance.uri

        def test_afterwards():
            assert {name for name, _ in before.items() ^ os.environ.items()} == {"PYTEST_CURRENT_TEST"}
    """
    run(source, "--flux-environ=test", "--flux-scope=module").assert_outcomes(passed=5)
