"""An instance that stops during its test is examined as completely as one that is still running."""

import pytest


@pytest.mark.slow
def test_no_job_is_left_out(run):
    source = """
        def test(flux_instance_factory):
            with flux_instance_factory() as flux:
                flux.run("flux queue stop; flux submit --cc=1-11 true; flux submit --urgency=0 true", check=True)
        """
    run(source, "--flux-findings=error:job-held").assert_outcomes(failed=1)
