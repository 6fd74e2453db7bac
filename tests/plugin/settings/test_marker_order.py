"""The nearest marker wins, also among those that pytest keeps on one node."""

from __future__ import annotations

import pytest

from pytest_flux.faults import drain, kill
from pytest_flux.plugin.features.planned_faults import read_marker
from pytest_flux.plugin.settings import markers

flux, faults = pytest.mark.flux, pytest.mark.flux_faults
SOURCE = """
    import pytest
    from pytest_flux.faults import drain, kill

    def marks(number):
        return [pytest.mark.flux(stall_timeout=number), pytest.mark.flux_faults(kill(job=number))]

    class TestBase:
        pytestmark = marks(1)
        def test(self): pass

    class TestDerived(TestBase):
        pytestmark = marks(2)

    @pytest.mark.flux(stall_timeout=3)
    @pytest.mark.flux_faults(kill(job=3))
    @pytest.mark.parametrize("_", [0, pytest.param(1, marks=marks(4))])
    def test_function(_): pass

    @pytest.mark.flux_faults(kill(job=2), kill(job=1), kinds=[drain])
    @pytest.mark.flux_faults(kill(job=1), kinds=[kill])
    def test_two(): pass
"""


@pytest.fixture
def items(pytester, monkeypatch):
    # The inner session runs in this process, whose fork server must outlive it.
    monkeypatch.setattr("pytest_flux.launcher.forkserver.close", lambda: None)
    return pytester.getitems(SOURCE)


def numbers_of(item):
    return markers.value_for(item, "stall_timeout"), *(fault.job for fault in read_marker(item).faults)


def test_subclass_and_parameter_are_nearer(items):
    assert [numbers_of(item) for item in items[:4]] == [(1, 1), (2, 2), (3, 3), (4, 4)]


def test_a_hook_adds_a_default_or_overrides(items):
    for item in items[2:4]:
        item.add_marker(flux(stall_timeout=8))
        item.add_marker(faults(kill(job=8)))
    assert [numbers_of(item) for item in items[2:4]] == [(3, 3), (4, 4)]
    items[3].add_marker(flux(stall_timeout=9), append=False)
    items[3].add_marker(faults(kill(job=9)), append=False)
    assert numbers_of(items[3]) == (9, 9)


def test_faults_of_one_function_are_combined(items):
    assert read_marker(items[4]) == ([kill(job=1), kill(job=2)], [kill, drain])


@pytest.mark.slow
def test_the_instance_follows_the_marker_of_a_parameter(run):
    source = """
        import pytest

        @pytest.mark.flux(cores=[1, 2])
        @pytest.mark.parametrize("_", [pytest.param(0, marks=pytest.mark.flux(cores=3))])
        def test(flux_instance, _):
            assert flux_instance.settings.cores == 3
    """
    run(source).assert_outcomes(passed=2)


OUTER = """
    import pytest
    from pytest_flux.faults import kill
    from pytest_flux.plugin.features.planned_faults import read_marker
    from pytest_flux.plugin.settings.resolve_settings import of_item

    flux = pytest.mark.flux
    TWO = pytest.param(0, marks=[flux(size=2), pytest.mark.flux_faults(kill(job=2))])

    def pytest_generate_tests(metafunc):
        if "generated" in metafunc.fixturenames:
            metafunc.parametrize("generated", [TWO])

    @pytest.fixture
    def flux_instance(request): return of_item(request.node).settings

    @pytest.fixture(params=[TWO])
    def site(): pass

    @flux(size=3)
    def test_fixture(site, flux_instance): assert flux_instance.size == 3

    @flux(size=[1, 3])
    def test_list(site, flux_instance, request): assert f"size={flux_instance.size}" in request.node.name

    @flux(size=3)
    def test_hook(generated, flux_instance): assert flux_instance.size == 2

    @flux(size=3)
    @pytest.mark.parametrize("own", [TWO])
    def test_same_marker_twice(site, own, flux_instance): assert flux_instance.size == 2

    @flux(size=3)
    @pytest.mark.parametrize("site", [TWO], indirect=True)
    def test_indirect(site, flux_instance): assert flux_instance.size == 2

    @pytest.mark.parametrize("own", [pytest.param(0, marks=pytest.mark.flux_faults(kill(job=1)))])
    def test_faults(site, own, request): assert len(read_marker(request.node).faults) == 2

    @flux(size=[4])
    @pytest.mark.parametrize("name", [TWO])
    class TestClass:
        @flux(size=3)
        def test_marked(self, name, flux_instance): assert flux_instance.size == 3

        def test_plain(self, name, flux_instance): assert flux_instance.size == 2
"""


@pytest.mark.slow
def test_only_parameters_from_farther_away_rank_below_the_function(run):
    # The tests only read their markers, so no fault happens.
    run(OUTER, "--flux-findings=ignore:missed-fault").assert_outcomes(passed=9)
