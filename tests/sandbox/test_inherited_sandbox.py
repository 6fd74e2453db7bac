"""The instances that a test starts by itself get its sandbox."""

import pytest

pytestmark = pytest.mark.needs("bubblewrap")


@pytest.mark.slow
def test_start_inherits_the_sandbox_of_a_test(pytester, run_pytest):
    pytester.mkdir("data")
    pytester.makepyfile(
        """
        import pathlib, pytest, pytest_flux

        DATA = pathlib.Path(__file__).with_name("data")
        site = pytest_flux.flux_instance(sandbox="/p/site")

        def sandbox_of(**keywords):
            with pytest_flux.start(**keywords) as flux:
                return flux.settings.sandbox, flux.settings.sandbox_copy

        @pytest.fixture(scope="module")
        def wide():
            return sandbox_of()

        @pytest.mark.flux(sandbox_copy="data")
        def test_marker(wide):
            for start in (pytest_flux.start, pytest_flux.bad_day().instance):
                with start() as flux:
                    flux.submit("touch made", cwd=DATA).check()
            assert not (DATA / "made").exists()
            assert sandbox_of(sandbox=False) == wide == (False, ())

        def test_fixture(site):
            assert sandbox_of() == (("/p/site",), ())

        def test_unmarked():
            assert sandbox_of() == (False, ())

        @pytest.mark.flux(sandbox="/p/class")
        class TestWideFixture:
            @pytest.fixture(scope="class")
            def of_class(self):
                return sandbox_of()

            @pytest.mark.flux(sandbox=False)
            def test(self, of_class, flux_instance):
                assert of_class == (("/p/class",), ())
        """
    )
    result = run_pytest("--flux-findings=default")
    result.assert_outcomes(passed=4)
    result.stdout.no_fnmatch_line("*marker-without-instance*")


@pytest.mark.slow
def test_start_inherits_the_sandbox_of_the_options(pytester, run_pytest):
    pytester.makepyfile(
        """
        import pytest_flux

        def test():
            with pytest_flux.start() as flux:
                flux.submit("touch /p/scratch/made").check()
        """
    )
    run_pytest("--flux-sandbox=/p/scratch").assert_outcomes(passed=1)
