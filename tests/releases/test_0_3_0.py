"""Tests as a user of release 0.3.0 wrote them. They pass on that release, and must keep passing unedited."""

import pytest

from pytest_flux import JobFailed, PytestFluxError

pytestmark = pytest.mark.flux(broker="embedded", stall_timeout="2m")


def test_a_statedir_can_be_recovered(flux_instance, tmp_path):
    with flux_instance(statedir=tmp_path / "state") as first:
        first.kvs.put("answer", "42")
    assert flux_instance(recovery=tmp_path / "state").kvs.get("answer") == b"42"


@pytest.mark.flux(size=2, exit_mode="leader", pmi_clique="per-broker", broker_opts=["-Stbon.topo=kary:1"])
def test_options_of_the_launcher(flux_instance):
    assert flux_instance.getattr("tbon.topo") == "kary:1"
    assert flux_instance.getattr("broker.mapping") == "[[0,2,1,1]]"


def test_check_finds_a_line_that_the_shell_could_not_run(flux_instance, tmp_path):
    script = "#!/bin/bash\nflux run -n $(( $TYPO * 2 )) true\nrm flux-*.out\n"
    flux_instance.run("flux batch -n1", input=script, cwd=tmp_path, check=True)
    [batch] = flux_instance.wait_all()
    with pytest.raises(JobFailed, match="operand expected") as raised:
        batch.check()
    assert isinstance(raised.value, PytestFluxError)


@pytest.mark.needs("bubblewrap")
@pytest.mark.flux(sandbox="/p/scratch")
def test_a_sandbox_has_the_directories_of_the_site(flux_instance):
    flux_instance.path("/p/scratch/in.dat").write_text("mesh")
    flux_instance.submit(["cp", "in.dat", "out.dat"], cwd="/p/scratch").check()
    assert flux_instance.path("/p/scratch/out.dat").read_text() == "mesh"


def test_an_existing_suite_with_a_finding_as_an_error(pytester, run_pytest):
    pytester.makepyfile("""
        import subprocess

        def test_size():
            assert subprocess.check_output(["flux", "getattr", "size"]) == b"2\\n"

        def test_ignores_a_rejection():
            subprocess.run(["flux", "submit", "--queue=missing", "true"])
    """)
    options = ["--flux-broker=embedded", "--flux-size=2", "--flux-environ=session"]
    result = run_pytest(*options, "--flux-findings=error:rejected-submission")
    result.assert_outcomes(passed=1, failed=1)
