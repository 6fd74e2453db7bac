"""What an isolated run sees, what it still offers, and what it tells the user."""

import os
import re
import shlex
import socket

import pytest

from tests.findings.support import avoids, produces
from tests.plugin.examples import ROOT, write_starter

pytestmark = pytest.mark.slow
in_allocation = pytest.mark.parametrize("place", ["allocation"])


def test_the_environment_is_that_of_a_laptop(cluster):
    source = f"""
        import os, subprocess, sys, pytest

        def test_variables():
            assert not [name for name in os.environ if name.startswith(("FLUX_JOB", "FLUX_KVS", "FLUX_ENCLOSING"))]
            assert "FLUX_START_URI" not in os.environ and "PYTEST_FLUX_INHERITED_URI" not in os.environ
            assert ("FLUX_URI" in os.environ) == {cluster.place == "login"}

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
    result = cluster.pytest(source, "--flux-isolate", "--flux-findings=error:enclosing-instance", "-n1")
    result.assert_outcomes(passed=4)
    result.stdout.fnmatch_lines(["flux: the environment hides your instance at local://*"])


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
    source = f"""
        import os

        def test_it(flux_instance):
            assert flux_instance.uri == os.environ["USERS_URI"]
            assert ("FLUX_URI" in os.environ) == {"session" in options}
            with flux_instance.environ():
                probe("attached")
    """
    cluster.add_jobs("attached")
    options = options.format(uri=cluster.instance.uri).split()
    result = cluster.pytest(source, "--flux-isolate", *options)
    result.assert_outcomes(passed=1)
    result.stdout.no_fnmatch_line("*hides your instance*")
    assert cluster.reached() == {"attached"}


@in_allocation
@pytest.mark.parametrize(
    "options", ["--flux-workers -n1 --flux-shared", "--flux-environ=session", "--flux-environ=test"]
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
    cluster.pytest(source, "--flux-isolate", *options.split()).assert_outcomes(passed=1)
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
    result = cluster.python(
        "-m", "pytest", "--flux-broker=embedded", "--flux-isolate", f"-n{workers}", FLUX_URI=f"local://{path}"
    )
    result.assert_outcomes(passed=1)


@produces("isolated")
@avoids("isolated")
def test_a_failure_is_explained_if_the_isolation_may_have_caused_it(cluster, pytester):
    source = """
        import os, subprocess, pytest, pytest_flux

        @pytest.fixture
        def tidy():
            yield
            subprocess.run(["flux", "cancel", "--all"], check=True)

        def test_teardown(tidy): pass
        def test_captured(): subprocess.run("flux jobs", shell=True, check=True, capture_output=True)
        def test_silent(): subprocess.run(["flux", "jobs"], check=True, stderr=subprocess.DEVNULL)
        def test_asserted(): assert subprocess.call(["flux", "getattr", "rank"]) == 0
        def test_client(): pytest_flux.Flux()
        def test_unrelated(): subprocess.run(["false"], check=True)
        def test_own_instance(flux_instance): flux_instance.run("flux kvs get absent", check=True)
    """
    pytester.makepyfile(test_import="import pytest_flux\npytest_flux.Flux()")
    result = cluster.pytest(source, "--flux-isolate", "--continue-on-collection-errors", "--tb=short")
    reports = re.split(r"^_+ .*?(test_\w+).* _+$", result.stdout.str().partition("= flux:")[0], flags=re.MULTILINE)
    explained = {name for name, text in zip(reports[1::2], reports[2::2], strict=True) if "[isolated]" in text}
    assert explained == {f"test_{name}" for name in "import teardown captured silent asserted client".split()}
    result.stdout.fnmatch_lines(["*hides your own instance at local://*environ()*flux_isolate = false"])
    advice = re.search(r"`bwrap --dev-bind / / --tmpfs /run/flux` .*sudo.*environ\(\)", result.stdout.str())
    assert bool(advice) == (cluster.place == "login")


@produces("not-isolated")
@avoids("not-isolated")
@pytest.mark.parametrize(
    ("place", "options", "notices"),
    [
        pytest.param("login", "-n0", 1, marks=pytest.mark.needs("bubblewrap")),
        ("allocation", "-n2", 1),
        ("allocation", "-oflux_isolate=false", 0),
        ("allocation", "--flux-attach", 0),
    ],
)
def test_one_notice_names_the_setting(cluster, options, notices):
    source = (
        "import pytest\n@pytest.mark.parametrize('_', range(4))\ndef test_it(flux_instance, _): flux_instance.env"
    )
    result = cluster.pytest(source, "-Werror", "--flux-findings=error", options)
    result.assert_outcomes(passed=4)
    assert result.stdout.str().count("set flux_isolate = true") == notices


@pytest.mark.system_flux
@pytest.mark.since("0.83", "earlier releases ignore Slurm's time limit")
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
    run_pytest("--flux-broker=system", f"-oflux_isolate={isolate}").assert_outcomes(passed=1)


@pytest.mark.needs("bubblewrap")
@pytest.mark.usefixtures("flux_python")
@pytest.mark.parametrize("place", ["login"])
def test_the_starter_on_a_login_node(cluster, pytester):
    write_starter(pytester.path)
    (pytester.path / "test_real.py").unlink()
    result = cluster.python("-m", "pytest", "-rN")
    result.assert_outcomes(errors=3)
    recipes = re.findall(r"`(bwrap .*)` before your command", result.stdout.str())
    assert len(recipes) == 3
    result.stdout.no_fnmatch_line("*[[]isolated[]]*")
    assert f"    {recipes[0]} pytest\n" in (ROOT / "docs" / "real-jobs.rst").read_text(encoding="utf-8")

    cluster.add_jobs("cleared")
    pytester.makepyfile(
        test_cleared="import os, probes\ndef test_it(monkeypatch):\n"
        "    monkeypatch.delenv('FLUX_URI', raising=False)\n    probes.probe('cleared')"
    )
    cluster.python("-m", "pytest", prefix=shlex.split(recipes[0])).assert_outcomes(passed=4)
    assert cluster.reached() == set()


@pytest.mark.system_flux
@pytest.mark.since("0.86", "--flux-verify needs fake nodes")
@pytest.mark.parametrize(("engine", "users_broker"), [("system", "system")], indirect=["engine"])
def test_verification(engine, cluster):
    source = """
        def test_it(flux_instance):
            probe("test")
            flux_instance.program("./solver")
            flux_instance.submit(["./solver"]).check()
    """
    cluster.add_jobs("test")
    result = cluster.pytest(source, "--flux-isolate", f"--flux-verify={cluster.instance.uri}")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["*flux: verif*"])
    assert cluster.reached() == set()


@pytest.mark.parametrize("place", ["allocation"])
def test_environ_is_advised_only_where_it_helps(cluster):
    source = """
        import os, subprocess
        def test_outside(flux_instance): os.environ["FLUX_URI"]
        def test_followed(flux_instance):
            with flux_instance.environ(): os.environ["FLUX_URI"]
        def test_inside(flux_instance):
            with flux_instance.environ(): os.environ["FLUX_JOB_ID"]
    """
    result = cluster.pytest(source, "--flux-isolate", "--tb=short")
    result.assert_outcomes(passed=1, failed=2)
    assert [".environ():" in line for line in result.outlines if line.startswith("[isolated] flux_")] == [True, False]
