"""On a login node, a namespace hides the system instance even from code that clears its environment."""

import os
import shutil
import subprocess

import pytest

from tests.plugin.examples import write_starter

pytestmark = [pytest.mark.slow, pytest.mark.needs("bubblewrap")]

CLEARED = """
    import os
    from probes import probe

    def test_instance(flux_instance): pass

    def test_cleared():
        probe("cleared", {name: os.environ[name] for name in ("PATH", "JOB_cleared")})
"""
WITHOUT_NAMESPACES = "bwrap --dev-bind / / --unshare-user --disable-userns --cap-drop ALL".split()
WITH_THREAD = "import sys, threading, pytest; threading.Timer(1, int).start(); sys.exit(pytest.main())"


@pytest.fixture
def place():
    return "login"


@pytest.fixture
def users_broker(engine):
    return engine


@pytest.mark.parametrize("options", ["-n0", "-n1", "-n1 --flux-workers"])
def test_a_cleared_environment_reaches_nothing(cluster, pytester, options):
    pytester.makepyfile(test_it=CLEARED)
    cluster.add_jobs("cleared")
    variables = {"FLUX_URI": "local:///run/flux/local"} if "workers" in options else {}
    cluster.python("-m", "pytest", "-Werror", *options.split(), **variables).assert_outcomes(passed=2)
    assert cluster.reached() == set()


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
class TestOnEmbeddedBrokers:
    def test_the_process_gains_no_rights(self, cluster):
        source = f"""
            import os, pathlib

            def test_it():
                assert os.getuid() == {os.getuid()} and "FLUX_URI" not in os.environ
                assert os.listdir("/run/flux") == []
                if os.getuid() != 0:
                    assert "CapPrm:\\t0000000000000000" in pathlib.Path("/proc/self/status").read_text()
        """
        cluster.pytest(source).assert_outcomes(passed=1)

    @pytest.mark.parametrize("obstacle", ["thread", "disabled"])
    def test_nothing_runs_without_a_namespace(self, cluster, pytester, obstacle):
        if obstacle == "disabled" and subprocess.run([*WITHOUT_NAMESPACES, "true"], capture_output=True).returncode:
            pytest.skip("bubblewrap cannot disable user namespaces")
        pytester.makeconftest("import probes\nprobes.probe('conftest')")
        pytester.makepyfile(test_it="def test_it(flux_instance): pass")
        program, prefix = (
            (("-c", WITH_THREAD), ()) if obstacle == "thread" else (("-m", "pytest"), WITHOUT_NAMESPACES)
        )
        result = cluster.python(*program, prefix=prefix)
        assert (result.ret, cluster.reached()) == (pytest.ExitCode.USAGE_ERROR, set())
        result.stderr.fnmatch_lines(
            ["*cannot hide the system instance in /run/flux*PYTEST_FLUX_ISOLATE_BY=variables*"]
        )
        assert ("user.max_user_namespaces" in result.stderr.str()) == (obstacle == "disabled")

        cluster.add_jobs("conftest")
        cluster.python(*program, prefix=prefix, PYTEST_FLUX_ISOLATE_BY="variables").assert_outcomes(passed=1)
        assert cluster.reached() == set()

    @pytest.mark.parametrize(
        ("variable", "option", "is_covered"),
        [
            ("", "-oflux_isolate_by=variables", False),
            ("namespace", "-oflux_isolate_by=variables", True),
            ("namespace", "--flux-isolate-by=variables", False),
        ],
    )
    def test_the_variable_overrides_only_the_ini_file(self, cluster, pytester, variable, option, is_covered):
        pytester.makepyfile(
            test_it=f"import os\ndef test_it(): assert os.path.exists('/run/flux/local') != {is_covered}"
        )
        cluster.python("-m", "pytest", option, PYTEST_FLUX_ISOLATE_BY=variable).assert_outcomes(passed=1)

    def test_a_sweep_stays_outside_the_namespace(self, cluster, pytester):
        pytester.makeconftest("import os\nassert os.path.exists('/run/flux/local') and 'FLUX_URI' in os.environ")
        assert cluster.python("-m", "pytest", "--flux-sweep", TMPDIR=str(pytester.mkdir("own"))).ret == 0

    def test_an_invalid_variable_is_rejected(self, cluster):
        result = cluster.python("-m", "pytest", "--flux-size=2", PYTEST_FLUX_ISOLATE_BY="1")
        result.stderr.fnmatch_lines(["*PYTEST_FLUX_ISOLATE_BY=1: *namespace*variables*"])

    def test_an_option_can_give_the_system_instance_to_the_tests(self, cluster):
        source = """
            def test_with(flux_instance): probe("with")
            def test_without(): probe("without")
        """
        cluster.add_jobs("with", "without")
        cluster.pytest(source, "--flux-uri=local:///run/flux/local").assert_outcomes(passed=2)
        assert cluster.reached() == {"with"}

    @pytest.mark.usefixtures("flux_python")
    def test_the_starter_needs_no_setting(self, cluster, pytester):
        write_starter(pytester.path)
        (pytester.path / "test_real.py").unlink()
        cluster.python("-m", "pytest").assert_outcomes(passed=3)

    @pytest.mark.skipif(not shutil.which("ssh"), reason="needs ssh")
    def test_ssh_accepts_the_included_files_of_root(self, cluster, pytester):
        # Any file of root serves, because ssh checks the owner before it reads. -G only prints the configuration.
        home = pytester.mkdir("home")
        (home / ".ssh").mkdir()
        (home / ".ssh/config").write_text("Include /etc/ssh/ssh_config\n")
        (home / ".ssh/config").chmod(0o600)
        command = ["ssh", "-G", "-F", str(home / ".ssh/config"), "localhost"]
        if subprocess.run(command, capture_output=True).returncode:
            pytest.skip("this machine's ssh_config cannot be included")
        pytester.makepyfile(
            test_it=f"import subprocess\ndef test_it(flux_instance): subprocess.run({command}, check=True)"
        )
        cluster.python("-m", "pytest", HOME=str(home)).assert_outcomes(passed=1)
