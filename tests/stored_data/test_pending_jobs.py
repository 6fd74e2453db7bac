"""Pending jobs survive a restart at a site that has upgraded its Flux."""

import pytest

import pytest_flux

pytestmark = pytest.mark.slow

NODES = '[[resource.config]]\nhosts = "n[0-3]"\ncores = "0"\n'

# Version 3.0 translated `queues.batch.hosts = "n2"` into this, so its statedirs have the property in R.
TRANSLATED_QUEUE = """
[[resource.config]]
hosts = "n2"
properties = ["+batch"]
[queues.batch]
requires = ["+batch"]
"""


def host_after_restart(directory, options, before, after):
    """Submit a job to a stopped queue, restart with other site files, and return the host on which it runs."""
    site = directory / "site.toml"
    settings = {"broker": "embedded", "cluster": site, "statedir": directory / "state", "role": "owner"}
    site.write_text(NODES + before)
    with pytest_flux.start(**settings) as flux:
        flux.run("flux queue stop --all", check=True)
        job_id = flux.run(f"flux submit {options} hostname", check=True).stdout.strip()
    site.write_text(NODES + after)
    with pytest_flux.start(**settings) as flux:
        flux.run("flux queue start --all", check=True)
        return flux.job(job_id).output(text=True).stdout.strip()


@pytest.mark.parametrize("host", ["n2", "n3"])
def test_a_queue_whose_property_was_stored_in_r(tmp_path, host):
    queue = f'[queues.batch]\nhosts = "{host}"\n'
    assert host_after_restart(tmp_path, "--queue=batch", before=TRANSLATED_QUEUE, after=queue) == host


def test_a_constraint_with_an_idset_that_is_no_longer_valid(tmp_path):
    older = '[pytest-flux]\nflux-version = "0.88.0"\n'
    assert host_after_restart(tmp_path, "--requires=rank:2,", before=older, after="") == "n2"
