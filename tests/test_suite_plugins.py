"""The plugins that make a run of this suite end, keep its summary short, and let it pass on a login node."""

import os
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.environment import python_path
from pytest_flux.launcher.role import BESIDE_SYSTEM
from tests.login_node import with_system_socket

HANGING = """
import signal, pytest, tests.time_limit

@pytest.fixture
def stuck_in_teardown():
    yield
    signal.pause()

def test_fails(stuck_in_teardown):
    tests.time_limit.QUICK_LIMIT = 2
    assert False
"""


@pytest.fixture(autouse=True)
def _importable(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]))


@pytest.mark.slow
def test_a_hang_after_a_failure_ends_the_run(pytester):
    pytester.makepyfile(HANGING)
    result = pytester.runpytest_subprocess("-p", "tests.time_limit", timeout=120)
    assert result.ret == 1
    result.stderr.fnmatch_lines(["Timeout*", "* in stuck_in_teardown"])


@pytest.mark.slow
def test_the_users_home_is_out_of_reach(pytester, monkeypatch):
    home = pytester.mkdir("home")
    monkeypatch.setenv("HOME", str(home))
    for name in ("CACHE", "CONFIG", "DATA"):
        monkeypatch.setenv(f"XDG_{name}_HOME", str(home / name))
    package = Path(python_path.installed_files(os.environ), "flux")
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    pytester.makepyfile(f"""
        import os, sys
        from pytest_flux.environment import python_path

        def test_variables():
            places = [value for name, value in os.environ.items() if name.endswith("HOME")]
            assert not any(place.startswith({str(home)!r}) for place in places)

        def test_bindings():
            sys.path[:] = [place for place in sys.path if not python_path.has_package(place)]
            assert python_path.find_library({{}}) is None
    """)
    pytester.runpytest_subprocess().assert_outcomes(failed=2)
    pytester.runpytest_subprocess("-p", "tests.private_home").assert_outcomes(passed=2)


def test_skips_are_counted_by_reason(pytester, run_pytest):
    pytester.makepyfile(
        """
        import pytest

        @pytest.mark.parametrize("tool", "abcdefghhh")
        def test(tool):
            pytest.skip(f"no {tool}")
        """
    )
    result = run_pytest("-p", "tests.skip_summary")
    result.stdout.fnmatch_lines(["    3 no h", *["    1 no ?"] * 5, "    2 for other reasons"], consecutive=True)


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
def test_only_refused_guests_are_skipped_on_a_login_node(pytester, monkeypatch):
    monkeypatch.delenv(BESIDE_SYSTEM, raising=False)
    monkeypatch.setenv("PYTEST_FLUX_ISOLATE_BY", "variables")
    pytester.makepyfile(
        """
        import pytest_flux

        def test_guest():
            pytest_flux.start(broker="embedded", role="guest").stop()

        def test_wrong():
            assert False
        """
    )
    with pytest_flux.start(broker="embedded") as system:
        prefix = [*with_system_socket(system.uri), "--unsetenv", "FLUX_URI"]
        result = pytester.run(*prefix, sys.executable, "-m", "pytest", "-rs", "-p", "tests.login_node")
    result.assert_outcomes(skipped=1, failed=1)
    result.stdout.fnmatch_lines(["SKIPPED * `bwrap --dev-bind / / --tmpfs /run/flux` *"])
