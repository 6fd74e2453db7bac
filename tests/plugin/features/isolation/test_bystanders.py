"""A late clean-up spares the user's jobs, in an allocation and on a login node."""

import pytest

from tests.plugin.features.isolation.files import write

pytestmark = pytest.mark.slow


@pytest.fixture
def users_broker(engine):
    return engine


def test_a_script_keeps_the_address_that_it_has_assigned(cluster):
    source = """if True:
        import os, pytest_flux
        from probes import probe

        with pytest_flux.start(broker="embedded"):
            pass
        probe("control")
        with pytest_flux.start(broker="embedded") as flux:
            os.environ["FLUX_URI"] = flux.uri
        probe("late")
    """
    cluster.add_jobs("control", "late")
    assert cluster.python("-Werror", "-c", source).ret == 0
    assert cluster.reached() == {"control"}


def test_unittest_runs_inside_the_instance_of_its_setup(cluster, pytester):
    source = """
        import unittest, pytest_flux
        from probes import probe

        class Tool(unittest.TestCase):
            def setUp(self):
                self.addCleanup(probe, "control")
                self.addCleanup(pytest_flux.start(broker="embedded").stop)

            def tearDown(self): probe("teardown")
            def test_it(self): probe("test")
    """
    pytester.makepyfile(test_tool=source)
    cluster.add_jobs("test", "teardown", "control")
    assert cluster.python("-Werror", "-m", "unittest").ret == 0
    assert cluster.reached() == {"control"}


def test_exit_handlers_miss_the_users_flux_if_the_instance_was_not_stopped(cluster):
    source = """if True:
        import atexit
        from probes import probe

        atexit.register(probe, "exit")
        import pytest_flux
        pytest_flux.start(broker="embedded")
    """
    cluster.add_jobs("exit")
    assert cluster.python("-Werror", "-c", source).ret == 0
    assert cluster.reached() == set()


@pytest.mark.parametrize(
    ("top", "has_ini", "start", "arguments"),
    [(".", True, ".", ["--ignore=integration"]), ("tests", False, "tests/unit", [])],
    ids=["ignore", "subdirectory"],
)
@pytest.mark.parametrize("is_user", [True, False])
def test_selecting_tests_keeps_the_isolation(cluster, pytester, top, has_ini, start, arguments, is_user):
    test = f"import os, probes\ndef test_sum(): os.chdir({str(pytester.path)!r}); probes.probe('test')"
    other = "def test_job(flux_instance): pass" if is_user else "def test_other(): pass"
    write(pytester.path / top, {"unit/test_sum.py": test, "integration/test_jobs.py": other})
    if has_ini:
        pytester.makeini("[pytest]")
    cluster.add_jobs("test")
    result = cluster.python("-m", "pytest", *arguments, prefix=["env", "-C", start], PYTHONPATH=str(pytester.path))
    result.assert_outcomes(passed=1)
    assert cluster.reached() == (set() if is_user else {"test"})
