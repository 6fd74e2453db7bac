"""A pytest plugin that skips the tests of guests beside a Flux system instance that no namespace covers.

There, pytest-flux refuses to start an instance for a guest, whose programs could submit real jobs. Tests start such
instances in many ways, so they are recognized by that refusal. On other machines, this plugin does nothing.
"""

import os

import pytest

from pytest_flux.launcher.role import command_to_hide
from pytest_flux.launcher.system_sockets import find_system_socket

SOCKET = find_system_socket(os.environ)
REASON = f"a Flux system instance is at {SOCKET}: to hide it, put `{command_to_hide(SOCKET)}` before the command"
_REFUSAL = f"role 'guest': this machine has a Flux system instance at {SOCKET}."


def with_system_socket(uri):
    """A command prefix under which the instance at ``uri`` is the system instance, in a private mount namespace."""
    others = [f"/run/{name}" for name in os.listdir("/run") if name != "flux"]
    # Python or TMPDIR may be below /run.
    kept = [word for path in others if os.path.isdir(path) for word in ("--dev-bind-try", path, path)]
    link = ["--symlink", uri.removeprefix("local://"), "/run/flux/local"]
    return ["bwrap", "--dev-bind", "/", "/", "--tmpfs", "/run", *kept, *link]


def skip_on_login_node():
    """For a test that expects to find no system instance."""
    if SOCKET:
        pytest.skip(REASON)


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_makereport(item, call):
    report = (yield).get_result()
    if not SOCKET or not report.failed or call.when == "teardown":
        return
    if _REFUSAL in report.longreprtext + report.capstdout + report.capstderr:
        report.outcome = "skipped"
        report.longrepr = (str(item.path), item.location[1] + 1, f"Skipped: {REASON}")
