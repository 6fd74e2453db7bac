"""The ``local://`` URI of a batch job is reported if it is used on another node."""

import pytest

import pytest_flux
from tests.embedded.broker.guests.sites import write_site
from tests.embedded.pedantic.printed import find_reports


@pytest.fixture(params=[{}, {"role": "guest", "pedantic": True}], ids=["owner", "pedantic guest"])
def site(request, tmp_path):
    with pytest_flux.start(broker="embedded", cluster=write_site(tmp_path), **request.param) as flux:
        flux.run("flux alloc --bg -N2", check=True)
        yield flux


def reports_of(site, command):
    before = len(site.log)
    site.run(f"set -e; job={site.jobs[0].id}; uri=$(flux uri --local $job); {command}", check=True)
    return find_reports(site.log[before:])


@pytest.mark.slow
def test_only_use_on_another_node_is_reported(site):
    correct = """
        FLUX_URI=$(flux uri $job) flux run -N2 sh -c 'env -u PYTEST_FLUX_FAKE_HOST flux getattr size'
        flux proxy $job flux alloc -n1 flux --parent getattr size
        flux jobs -R
    """
    reports_of(site, correct)
    assert len(site.jobs[0].jobs) == 2
    assert find_reports(site.log) == []
    for origin, launcher in {"login": "", "node4": "flux run", "node3": "flux proxy $job flux run -N2"}.items():
        (report,) = reports_of(site, f"{launcher} env FLUX_URI=$uri flux getattr size")
        assert origin in report
        assert "local:// URI of a job's instance on node2" in report
