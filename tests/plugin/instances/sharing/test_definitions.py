"""Instance fixtures follow pytest's parameters and overrides."""

import pytest

pytestmark = pytest.mark.slow


def test_a_computed_setting_follows_only_the_parameters_that_it_uses(run):
    source = """
        import pytest, pytest_flux

        @pytest.fixture(scope="module", params=[0, 1, 2])
        def nodes(request): return request.param or pytest.skip("no nodes")

        @pytest.fixture(scope="module")
        def site(nodes): return nodes

        @pytest.fixture(scope="module", params="ab")
        def other(): pass

        direct = pytest_flux.flux_instance(scope="module", size=lambda request: request.getfixturevalue("nodes"))
        indirect = pytest_flux.flux_instance(scope="module", size=lambda request: request.getfixturevalue("site"))
        sizes = [1]
        once = pytest_flux.flux_instance(scope="module", size=lambda request: sizes.pop())

        def test_direct(direct, nodes): assert direct.size == nodes
        def test_indirect(site, indirect): assert indirect.size == site
        def test_unused(other, once): pass

        @pytest.mark.parametrize("nodes", [5])
        def test_same_name(direct, nodes): pass
    """
    run(source, "-p", "no:randomly").assert_outcomes(passed=7, skipped=2)


def test_only_an_instance_fixture_hides_the_one_that_it_overrides(run, pytester):
    pytester.makeconftest("import pytest_flux; flux = pytest_flux.flux_instance(scope='session')")
    source = """
        import os, pytest, pytest_flux
        from pytest_flux.faults import drain

        def check(flux): assert os.environ["FLUX_URI"] == flux.uri

        def test_earlier(flux): check(flux)

        class TestOverride:
            flux = pytest_flux.flux_instance(size=2, scope="session")

            @pytest.mark.flux_faults(drain(rank=1))
            def test_declared(self, flux): check(flux)

            def test_looked_up(self, request): check(request.getfixturevalue("flux"))

            class TestWrapped:
                @pytest.fixture
                def flux(self, flux): return flux

                def test_it(self, flux): check(flux)

        class TestLookup:
            @pytest.fixture
            def flux(self, request): return request.getfixturevalue("flux")

            def test_it(self, flux): check(flux)
    """
    run(source, "-p", "no:randomly", "--flux-environ=test").assert_outcomes(passed=5)
