"""What an isolated run sees, what it still offers, and what it tells the user."""

import os
import re
import socket

import pytest

from pytest_flux.protocol import changes

pytestmark = pytest.mark.slow
in_allocation = pytest.mark.parametrize("place", ["allocation"])


def test_the_variables_of_the_job_are_hidden(cluster):
    source = f"""
        import os, subprocess, sys, pytest

        def test_variables():
            assert not [name for name in os.environ if name.startswith(("FLUX_JOB", "FLUX_KVS", "FLUX_ENCLOSING"))]
            assert "FLUX_START_URI" not in os.environ and "PYTEST_FLUX_INHERITED_URI" not in os.environ
            assert ("FLUX_URI" in os.environ) == {cluster.place == "allocation"}

        def test_own_start():
            start = [sys.executable, "-m", "pytest_flux", "--broker=embedded"]
            for size in ([], ["-s1"]):
                level = subprocess.check_output([*start, *size, "flux", "getattr", "instance-level"])
                assert level == b"0\\n"

        def test_inner_run_cannot_attach(tmp_path):
            done = subprocess.run([sys.executable, "-m", "pytest", "--flux-attach", tmp_path], capture_output=True)
            assert b"FLUX_URI is not set" in done.stderr

        def test_unused(flux_instance): pass
    """
    result = cluster.pytest(source, "-n1")
    result.assert_outcomes(passed=4)
    result.stdout.no_fnmatch_line("*was hidden*")


@in_allocation
@pytest.mark.parametrize("size", [1, 2])
def test_a_parallel_run_keeps_the_variables_of_its_task(cluster, pytester, size):
    pytester.makepyfile(
        test_it=f"import os, pytest_flux\ndef test_it(): assert ('PMI_RANK' in os.environ) == {size > 1}"
    )
    cluster.python("-m", "pytest", FLUX_JOB_SIZE=str(size), PMI_RANK="0").assert_outcomes(passed=1)


@in_allocation
@pytest.mark.parametrize(
    "options",
    [
        "--flux-attach",
        "--flux-attach -n1",
        "--flux-attach --flux-environ=session -n1",
        "--flux-uri={uri} --flux-workers -n1",
        "--flux-attach --flux-workers -n1",
    ],
)
def test_options_still_give_the_enclosing_instance(cluster, options):
    source = """
        import os

        def test_it(flux_instance):
            assert flux_instance.uri == os.environ["USERS_URI"]
            probe("attached")
    """
    cluster.add_jobs("attached")
    options = options.format(uri=cluster.instance.uri).split()
    cluster.pytest(source, *options).assert_outcomes(passed=1)
    assert cluster.reached() == {"attached"}


@in_allocation
@pytest.mark.parametrize(
    "options", ["--flux-workers -n1 --flux-shared", "--flux-environ=session", "--flux-environ=no"]
)
def test_options_with_other_instances(cluster, options):
    source = """
        import atexit, os

        atexit.register(probe, "at_exit")

        def test_it(flux_instance):
            assert flux_instance.submit(["true"]).wait()
            probe("test")
    """
    cluster.add_jobs("test", "at_exit")
    cluster.pytest(source, *options.split()).assert_outcomes(passed=1)
    assert cluster.reached() == set()


@in_allocation
@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize("workers", [0, 1])
def test_a_sandbox_hides_the_enclosing_socket(cluster, pytester, workers):
    # A sandbox has its own /tmp, so put the socket into the project, which it can read.
    path = pytester.path / "local-0"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path.name)
    source = f"""
        import os, pytest

        @pytest.mark.flux(sandbox=True)
        def test_it(flux_instance):
            assert flux_instance.run(["test", "-f", __file__]).returncode == 0
            assert flux_instance.run(["test", "-S", {str(path)!r}]).returncode == 1
    """
    pytester.makepyfile(test_it=source)
    result = cluster.python("-m", "pytest", "--flux-broker=embedded", f"-n{workers}", FLUX_URI=f"local://{path}")
    result.assert_outcomes(passed=1)


@pytest.mark.parametrize("body", ["assert False", "pytest.skip()"])
def test_the_summary_names_the_remedies(cluster, body):
    result = cluster.pytest(f"import pytest\ndef test_it(): {body}", "-q")
    [line] = [line for line in result.outlines if "was hidden" in line]
    remedies = ["flux_instance", "flux_isolate = false"]
    if cluster.place == "login":
        remedies.insert(1, "PYTEST_FLUX_ISOLATE_BY=variables")
    assert re.findall("flux_instance|PYTEST_FLUX_ISOLATE_BY=variables|flux_isolate = false", line) == remedies


def test_a_conftest_that_needs_flux_is_explained(cluster, pytester):
    pytester.makeconftest("import pytest_flux\npytest_flux.Flux()")
    cluster.pytest("").stderr.fnmatch_lines(["flux: your own instance at local://* was hidden*"])


@in_allocation
def test_the_dead_address_names_the_remedies(cluster):
    result = cluster.pytest("import subprocess\ndef test_it(): subprocess.run(['flux', 'jobs'], check=True)")
    result.stdout.fnmatch_lines(["*Captured stderr*", "*request-flux_instance-or-set-flux_isolate=false*"])


@pytest.mark.system_flux
@pytest.mark.since(changes.SLURM_LIMIT)
@pytest.mark.parametrize("isolate", [True, False])
def test_real_brokers_do_not_ask_slurm(pytester, run_pytest, system_flux, monkeypatch, isolate):
    squeue = pytester.mkdir("bin") / "squeue"
    squeue.write_text("#!/bin/sh\necho 25:00\n")
    squeue.chmod(0o755)
    monkeypatch.setenv("PATH", f"{squeue.parent}:{os.path.dirname(system_flux)}", prepend=":")
    monkeypatch.setenv("SLURM_JOB_ID", "4711")
    pytester.makepyfile(f"""
        import os

        def test_it(flux_instance):
            assert os.environ["SLURM_JOB_ID"] == "4711"
            for nested in ("", "flux alloc -n1 "):
                helpers = flux_instance.run(nested + "flux sproc ps", check=True).stdout
                assert ("slurm" in helpers) == {not isolate}
    """)
    run_pytest("--flux-broker=system", "--flux-environ=no", f"-oflux_isolate={isolate}").assert_outcomes(passed=1)


@pytest.mark.system_flux
@pytest.mark.since(changes.FAKE_NODES)
@pytest.mark.parametrize(("engine", "users_broker"), [("system", "system")], indirect=["engine"])
def test_verification(engine, cluster):
    source = """
        def test_it(flux_instance):
            probe("test")
            flux_instance.program("./solver")
            flux_instance.submit(["./solver"]).check()
    """
    cluster.add_jobs("test")
    result = cluster.pytest(source, f"--flux-verify={cluster.instance.uri}")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["*flux: verif*"])
    assert cluster.reached() == set()
