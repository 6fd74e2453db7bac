"""Explain the failure if pytest-xdist cannot start threads."""

from __future__ import annotations

import threading

import pytest


def check_threads(config: pytest.Config) -> None:
    """Raise UsageError if a plugin needs threads, but none can start. Otherwise the plugin would show a traceback.

    Threads cannot start in old container runtimes, which forbid clone3(2), and at the limit of processes.
    """
    if hasattr(config, "workerinput"):
        return
    users = {}
    if config.getoption("numprocesses", None) or config.getoption("tx", None):
        users["pytest-xdist"] = "-n0"
    has_plugin = config.pluginmanager.hasplugin
    if has_plugin("xdist") and (has_plugin("rerunfailures") or has_plugin("pytest_rerunfailures")):
        # pytest-rerunfailures starts a thread whenever pytest-xdist is installed.
        users["pytest-rerunfailures"] = "-p no:rerunfailures"
    try:
        if users:
            thread = threading.Thread(target=int)
            thread.start()
            thread.join()
    except RuntimeError:
        raise pytest.UsageError(
            f"cannot start threads, but {' and '.join(users)} need threads: add {' '.join(users.values())}, or"
            " raise `ulimit -u`, or use a newer container runtime (older ones forbid clone3)"
        ) from None


pytest_flux_configure = pytest_flux_internal_error = check_threads
