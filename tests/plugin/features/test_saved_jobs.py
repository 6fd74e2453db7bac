"""An empty list of jobs gets a notice if it omits those of a dump."""

import pytest

import pytest_flux
from tests.findings.support import avoids, produces, recorded


@pytest.mark.slow
@produces("saved-jobs-omitted")
@avoids("saved-jobs-omitted")
@pytest.mark.parametrize("clock", [None, "manual"])
def test_only_a_list_that_omits_jobs_is_reported(tmp_path, clock):
    with pytest_flux.start(broker="embedded", clock=clock) as flux:
        flux.dump(tmp_path / "empty.tar")
        if clock:
            flux.clock.advance("1d")
        flux.submit(["false"]).wait()
        flux.dump(tmp_path / "full.tar")
    for name, expected in (("empty.tar", []), ("full.tar", ["saved-jobs-omitted"])):
        with pytest_flux.start(broker="embedded", recovery=tmp_path / name) as flux, recorded() as found:
            flux.client.jobs.list()
            assert found == []
            # Under a clock, the saved job may seem new. Then the list does not omit it.
            is_listed = bool(flux.jobs)
        assert [each.code for each in found] == ([] if is_listed else expected)
        assert clock or not is_listed
