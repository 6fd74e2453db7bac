"""The manual's recipe ends the faults that a killed pytest has left in an attached instance."""

import pytest

import pytest_flux
from tests.plugin.examples import ROOT, write_snippets


@pytest.mark.slow
def test_recipe_ends_the_faults_that_no_command_ends(pytester):
    write_snippets(ROOT / "docs" / "real-jobs.rst", pytester.path)
    killed = pytester.makepyfile("""
        import os
        from pytest_flux.faults import fill_disk, outage, slow

        def test(flux_instance):
            flux_instance.faults.add(fill_disk())
            assert "No space left" in flux_instance.run("flux kvs put --sync key=0").stderr
            flux_instance.faults.add(slow(by="1h"), outage())
            os._exit(1)
    """)
    with pytest_flux.start(broker="embedded") as flux:
        pytester.runpytest_subprocess(f"--flux-uri={flux.uri}", killed)
        assert "Connection refused" in flux.run("flux jobs").stderr
        pytester.runpytest_subprocess(f"--flux-uri={flux.uri}", "undo_faults.py").assert_outcomes(passed=1)
        flux.run("flux kvs put key=1", check=True)
        # A sync still fails, but gives this reason only if the data has been written.
        with pytest.raises(pytest_flux.FluxError, match="the disk has been full"):
            flux.rpc("content.flush")
