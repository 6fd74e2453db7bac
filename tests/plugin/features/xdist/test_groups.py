"""Which tests get a group under ``--dist=loadgroup``."""

import re

import pytest

pytestmark = pytest.mark.slow

CONFTEST = """
import pytest

def pytest_configure(config): config.option.loadgroup = True

@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    items[0].add_marker(pytest.mark.xdist_group("database"))

def pytest_collection_finish(session):
    print("groups:", *(len(list(item.iter_markers("xdist_group"))) for item in session.items))
"""
SOURCE = """
    import pytest, pytest_flux

    def test_with_own_group(flux_instance): pass

    @pytest.mark.flux(rundir="run")
    def test_marker(flux_instance): pass

    class Base:
        def test(self, flux_instance): pass

    class TestWide(Base): flux_instance = pytest_flux.flux_instance(scope="session")
    class TestPath(Base): flux_instance = pytest_flux.flux_instance(rundir="run")
    class TestComputed(Base): flux_instance = pytest_flux.flux_instance(rundir=lambda request: "run")
    class TestCustom(Base): flux_instance = pytest_flux.flux_instance(size=2)
    class TestPlain(Base): pass
"""


@pytest.mark.parametrize(
    ("option", "hook", "last_two"),
    [
        ("-q", "", "0 0"),
        ("--flux-scope=module", "", "0 1"),
        ("--flux-keep-alive", "", "1 1"),
        ("--flux-uri={}", "", "1 1"),
        ("-q", "def pytest_flux_settings(): pass", "1 1"),
    ],
)
@pytest.mark.flux(broker="embedded")
def test_only_tests_that_may_share_something_are_grouped(run, pytester, flux_instance, option, hook, last_two):
    pytester.makeconftest(CONFTEST + hook)
    result = run(SOURCE, "--collect-only", "-p", "no:randomly", option.format(flux_instance.uri))
    result.stdout.fnmatch_lines([f"*groups: 1 1 1 1 1 {last_two}"])


def test_plain_tests_use_both_workers(run):
    source = "\n".join(f"def test_{number}(flux_instance): pass" for number in range(20))
    result = run(source, "-v", "-n2", "--dist=loadgroup")
    result.assert_outcomes(passed=20)
    assert set(re.findall(r"\[(gw\d)\].* PASSED", result.stdout.str())) == {"gw0", "gw1"}
