"""Advice names the setting that is responsible, and suggests none that is already in effect."""

import shutil

import pytest

import pytest_flux
from tests.findings.support import recorded

pytestmark = pytest.mark.slow

OLD_SITE = {"pytest-flux": {"flux-version": "0.80.0"}}
AMBIGUOUS = "flux run true --task one"


def test_an_error_names_the_source_of_its_filter(pytester, run_pytest):
    pytester.makeini("[pytest]\nflux_preset = recommended\nflux_findings = error:clock-jumped,error:stale-worker")
    pytester.makepyfile("""
        import pytest
        from pytest_flux.findings import Finding, report

        @pytest.mark.flux(broker="embedded", findings="error:leaked-state")
        @pytest.mark.parametrize("code", ["needs-owner", "clock-jumped", "stale-worker", "leaked-state"])
        def test_it(flux_instance, code):
            report(Finding(code, "a fact"))
    """)
    result = run_pytest("--flux-findings=error:stale-worker", "--flux-role=guest")
    assert {line for line in result.outlines if line.startswith("[") and "is an error" in line} == {
        "[needs-owner] is an error because of flux_preset = recommended",
        "[clock-jumped] is an error because of flux_findings",
        "[stale-worker] is an error because of --flux-findings",
        "[leaked-state] is an error because of findings= in the flux marker",
    }
    result.stdout.no_fnmatch_line("*try --flux-role*")


@pytest.mark.parametrize(
    ("marker", "preset", "count"), [(False, "none", 2), (True, "none", 0), (False, "recommended", 0)]
)
def test_pedantic_option(pytester, run_pytest, marker, preset, count):
    pytester.makepyfile(f"""
        import pytest

        @pytest.mark.flux(broker="embedded", conf={OLD_SITE}, pedantic={marker})
        def test_it(flux_instance):
            assert not flux_instance.run("{AMBIGUOUS}").args
    """)
    output = run_pytest(f"--flux-preset={preset}").stdout.str()
    assert (output.count("may not pass on a real Flux"), output.count("(try --flux-pedantic)")) == (2, count)


def test_pedantic_option_with_start(pytester, run_pytest):
    pytester.makepyfile(f"""
        import pytest, pytest_flux

        @pytest.mark.parametrize("pedantic", [True, False])
        def test_it(pedantic):
            with pytest_flux.start(broker="embedded", conf={OLD_SITE}, pedantic=pedantic) as flux:
                flux.run("{AMBIGUOUS}")
            assert False
    """)
    titles = [line for line in run_pytest().outlines if "may not pass on a real Flux" in line]
    assert ["--flux-pedantic" in title for title in titles] == [False, True, True]


@pytest.mark.parametrize("pedantic", [False, True])
def test_pedantic_keyword(pedantic):
    with recorded() as found, pytest_flux.start(broker="embedded", conf=OLD_SITE, pedantic=pedantic) as flux:
        flux.run(AMBIGUOUS, check=True)
    assert ["pedantic=True" in each.remedy for each in found if each.code == "not-portable"] == [not pedantic]


@pytest.mark.parametrize("has_statedir", [False, True])
def test_statedir_of_a_lost_job(tmp_path, has_statedir):
    with pytest_flux.start(broker="embedded", statedir=tmp_path / "state" if has_statedir else None) as flux:
        job = flux.submit(["true"], urgency=0)
        flux.stop()
        shutil.rmtree(tmp_path / "state", ignore_errors=True)
        flux.start()
        with pytest.raises(pytest_flux.FluxError, match="without this job") as caught:
            job.cancel()
    assert ("set statedir=" in str(caught.value)) != has_statedir


@pytest.mark.usefixtures("flux_python")
@pytest.mark.parametrize("are_given", [False, True])
def test_options_in_the_report_of_a_failure(pytester, run_pytest, tmp_path, are_given):
    pytester.makepyfile("""
        import subprocess, sys, pytest

        pytestmark = pytest.mark.flux(broker="embedded", fresh=True)
        handles = []

        @pytest.mark.parametrize("turn", [1, 2])
        def test_stale_handle(flux_instance, turn):
            with flux_instance.environ():
                import flux
                handles.append(flux.Flux())
                handles[0].rpc("broker.ping", {}).get()

        def test_long_log_and_program_without_bindings(flux_instance):
            flux_instance.run("seq -f %0200g 2000 | flux logger")
            subprocess.run([sys.executable, "-IS", "-c", "import flux"], check=True)
    """)
    options = ["--flux-scope=session", "--flux-keep=failed"]
    output = run_pytest("-v", "--flux-bindings", f"--flux-rundir={tmp_path}", *options * are_given).stdout.str()
    assert [each in output for each in options] == [not are_given] * 2
    assert [each in output for each in ("[stale-handle]", "[no-bindings]", "pass --flux-bindings")] == [1, 1, 0]


def test_broker_of_an_attached_instance(pytester, run_pytest):
    pytester.makepyfile("def test_path(flux_instance): flux_instance.program('/opt/solver')")
    with pytest_flux.start(broker="embedded") as flux:
        result = run_pytest("--flux-broker=embedded", f"--flux-uri={flux.uri}")
    result.stdout.fnmatch_lines(["*can intercept a path; use program('solver') *"])
