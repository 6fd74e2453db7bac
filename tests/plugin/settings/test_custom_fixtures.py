"""The keywords of ``pytest_flux.flux_instance()`` and of the factory in a wide fixture."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.slow


def test_a_list_beside_a_function(run):
    source = """
        import pytest_flux
        flux = pytest_flux.flux_instance(cores=[1, 2], timeout=lambda request: 50 + request.param["cores"])
        def test(flux):
            assert flux.settings.timeout == 50 + flux.settings.cores
    """
    run(source).assert_outcomes(passed=2)


def test_a_session_fixture_finds_a_file_beside_its_test(pytester, run):
    tests = pytester.mkpydir("inner")
    (tests / "site.toml").write_text("[[resource.config]]\nhosts = 'node[1-2]'\ncores = '0-3'\n")
    (tests / "test_site.py").write_text(
        "import pytest\n"
        "@pytest.fixture(scope='session')\n"
        "def site(flux_instance_factory): return flux_instance_factory(cluster='site.toml')\n"
        "def test(site): pass\n"
    )
    run("").assert_outcomes(passed=1)
