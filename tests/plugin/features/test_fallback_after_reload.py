"""Reloading job-ingest resets its count of submissions, which must not change the verdict of a second run."""

import pytest

from tests.plugin.instances.installed_flux import installed  # noqa: F401 - an autouse fixture

SOURCE = """
    uris = []

    def test_rejected(flux_instance):
        assert flux_instance.run("flux submit --queue=absent true").returncode
        assert len(flux_instance.rejections) == 1
        flux_instance.run("flux module reload job-ingest", check=True)

    def test_purged(flux_instance):
        flux_instance.run("flux run false")
        assert not flux_instance.rejections
        flux_instance.run("flux queue drain", check=True)
        flux_instance.run("flux job purge --force --num-limit=0", check=True)
        flux_instance.run("flux module reload job-ingest", check=True)

    def test_stale(flux_instance):
        uris.append(flux_instance.uri)
        flux_instance.run(["env", f"FLUX_URI={uris[0]}", "flux", "submit", "--queue=absent", "true"])
        assert len(flux_instance.rejections) == 1
"""


@pytest.mark.slow
def test_only_a_stale_uri_fails(run):
    result = run(SOURCE, "--flux-broker=auto")
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["*_ test_stale _*", "*kept a handle or URI*"])
