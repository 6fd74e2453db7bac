"""A pytest plugin that gives each phase of each test a time limit, so that a run always ends.

pytest-timeout would add a handler for SIGALRM or a Python thread to this process. The virtual clock reacts to both,
so its tests would see a different process than users have. faulthandler's watchdog is invisible to Python, and also
works if the interpreter is stuck. It prints all stacks and exits; pytest-xdist then fails the test and replaces the
worker.
"""

import faulthandler
import os

import pytest

LIMITS = {"soak": 4 * 3600, "slow": 1200}
"""Seconds, by marker. They are generous because the machine may be busy."""
QUICK_LIMIT = 300

_STDERR = pytest.StashKey[int]()


def pytest_sessionstart(session):
    # Tests capture the original descriptor.
    stderr = session.config.stash[_STDERR] = os.dup(2)
    session.config.add_cleanup(lambda: os.close(stderr))


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_call(item):
    limit = next((seconds for marker, seconds in LIMITS.items() if item.get_closest_marker(marker)), QUICK_LIMIT)
    faulthandler.dump_traceback_later(limit, exit=True, file=item.config.stash[_STDERR])
    yield
    faulthandler.cancel_dump_traceback_later()


# One limit for the whole test would not do: pytest cancels the watchdog when a phase fails.
pytest_runtest_setup = pytest_runtest_teardown = pytest_runtest_call
