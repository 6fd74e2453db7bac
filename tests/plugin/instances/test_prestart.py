"""Looking ahead at the next tests never affects the running one."""

import pytest


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--flux-scope=module", "--flux-prestart=4"])
def test_the_problems_of_later_tests_are_their_own(run, pytester, option):
    pytester.makeconftest("""
        import pytest

        def pytest_flux_settings(settings):
            if settings.size == 16:
                pytest.skip("too large")
            if settings.size == 17:
                pytest.fail("far too large")
    """)
    source = """
        import pytest

        def test_good(flux_instance): pass

        @pytest.mark.flux(size=16)
        def test_skipped_by_hook(flux_instance): pass

        @pytest.mark.flux(size=17)
        def test_failed_by_hook(flux_instance): pass

        @pytest.mark.skip
        @pytest.mark.flux(broker="my-build")
        def test_build(flux_instance): pass

        @pytest.mark.skip
        @pytest.mark.flux(cluster="/no/such/conf.d")
        def test_site(flux_instance): pass
    """
    run(source, option).assert_outcomes(passed=1, skipped=3, errors=1)
