"""A marker that configures no instance fails its test."""

import pytest

from tests.findings.support import avoids, produces

SOURCE = """
    import pytest

    pytestmark = pytest.mark.flux(cores=2)

    @pytest.mark.flux(2)
    def test_forgotten(tmp_path): pass

    @pytest.mark.parametrize("_", [0, pytest.param(1, marks=pytest.mark.flux(fresh=True))])
    def test_parameter(_): pass

    @pytest.mark.flux(stall_timeout=100)
    def test_setting_of_the_test(): pass

    @pytest.mark.flux(size=2)
    def test_on_demand(request): pass

    @pytest.fixture
    def backend(request): pass

    @pytest.mark.flux(size=2)
    def test_fixture_on_demand(backend): pass

    @pytest.mark.flux(size=2)
    def test_factory(flux_instance_factory): pass

    @pytest.mark.flux(size=1)
    def test_used(flux_instance): pass
"""


@pytest.mark.slow
@produces("marker-without-instance")
@avoids("marker-without-instance")
def test_only_a_marker_that_cannot_apply_is_reported(pytester, run_pytest):
    pytester.makepyfile(test_it=SOURCE)
    # Without any option of ours, only the marker activates the plugin.
    result = run_pytest("-p", "no:randomly", "-v")
    result.assert_outcomes(passed=6, failed=2)
    named = [line.split()[1] for line in result.outlines if line.startswith("FAILED")]
    assert named == ["test_it.py::test_forgotten", "test_it.py::test_parameter[1]"]
