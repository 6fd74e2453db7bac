"""A job that real brokers cannot run on a fake node never goes unnoticed."""

import os
import re

import pytest

from pytest_flux.protocol import changes
from tests.findings.support import avoids, produces

pytestmark = [pytest.mark.slow, pytest.mark.system_flux, pytest.mark.since(changes.FAKE_NODES)]
REAL_SITES = ("--flux-broker=auto", "-oflux_embed_sites=false")


@pytest.fixture(autouse=True)
def _site_and_real_flux(pytester, system_flux, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(system_flux), prepend=os.pathsep)
    pytester.makefile(".toml", site='[[resource.config]]\nhosts = "node[1-8]"\ncores = "0-3"')


def test_the_test_of_a_cluster_fixture_cannot_pass(run):
    source = """
        import time

        def test_waits(flux_instance, tmp_path):
            flux_instance.submit(["touch", str(tmp_path / "done")], nodes=2)
            while not (tmp_path / "done").exists():
                time.sleep(0.1)

        def test_wrong(flux_instance): assert not flux_instance.submit(["true"], nodes=4).result()
        def test_mock(flux_instance): assert flux_instance.submit_mock(0.01, nodes=4).result()
        def test_fails(flux_instance): flux_instance.submit(["true"], nodes=4).check()
        """
    result = run(source, *REAL_SITES, "--flux-cluster=site.toml", "--flux-scope=session", "-v")
    result.assert_outcomes(passed=1, skipped=2, failed=1)
    result.stdout.fnmatch_lines(["*test_mock PASSED*", "*_ test_fails _*", "real brokers run only mock jobs*"])


@produces("job-never-ran")
@avoids("job-never-ran")
def test_other_tests_get_a_notice(run):
    source = """
        import pytest, pytest_flux

        def site():
            with pytest_flux.start(cluster="site.toml") as flux:
                yield flux

        own, wide = pytest.fixture(site, name="own"), pytest.fixture(site, name="wide", scope="module")
        fake = pytest_flux.flux_instance(conf={"fake-resources": {"nnodes": 8}})

        def test_wrong(own): assert own.run("flux run -N2 true").returncode
        def test_wide_fails(wide): wide.run("flux run -N2 true", check=True)
        def test_wide_mock(wide): assert wide.submit_mock(0.01, nodes=4).result()

        def test_restart(fake):
            fake.submit(["true"], nodes=2).wait()
            fake.stop()
            fake.start()
        """
    result = run(source, *REAL_SITES, "-v")
    result.assert_outcomes(passed=3, failed=1)
    noticed = re.findall(r"::test_(\w+): .*a job never ran", result.stdout.str())
    assert set(noticed) == {"wrong", "wide_fails", "restart"}
