"""Run projects with the pytest-flux of this Python: one JSON line in for each project, and one out.

This is a script, so that it can run in the environment of another release. Each project runs in a fork.
"""

import contextlib
import dataclasses
import gc
import importlib
import json
import os
import pkgutil
import signal
import sys
import tempfile
import traceback
from pathlib import Path

import pytest

import pytest_flux.plugin
from pytest_flux.launcher import forkserver

ARGUMENTS = "-p pytest_flux.plugin -p no:cacheprovider --flux-broker=embedded --assert=plain --tb=no -q".split()
SECONDS_PER_PROJECT = 300


class Observer:
    """A plugin that records test ids, outcomes, settings, and which tests get the same instance."""

    def __init__(self, is_live):
        self.is_live = is_live
        self.lines = []
        self.uris = {}

    def note(self, title, settings):
        # Defaults are left out, so that a new setting is no difference.
        defaults = dataclasses.asdict(pytest_flux.Settings())
        changed = {name: value for name, value in dataclasses.asdict(settings).items() if value != defaults[name]}
        self.lines.append(f"{title}: {changed}")

    @pytest.fixture
    def see(self):
        def note_instance(instance):
            number = self.uris.setdefault(instance.uri, len(self.uris))
            self.note(f"instance {number} of size {instance.getattr('size')}", instance.settings)

        return note_instance

    @pytest.hookimpl(optionalhook=True)
    def pytest_flux_settings(self, settings, nodeid):
        if not self.is_live:
            self.note(f"settings for {nodeid!r}", settings)
            pytest.skip("this project starts no instances")

    def pytest_collectreport(self, report):
        if report.failed:
            self.lines.append(f"{report.nodeid} was not collected")

    def pytest_runtest_logreport(self, report):
        if report.when == "call" or not report.passed:
            self.lines.append(f"{report.nodeid} {report.when} {report.outcome}")


def observe(project, root):
    for name, text in project["files"].items():
        Path(root, name).parent.mkdir(exist_ok=True)
        Path(root, name).write_text(text)
    os.chdir(Path(root, project["cwd"]))
    if not project["is_live"]:
        # Starting the unused server would take most of the time.
        forkserver.current = lambda: None
    observer = Observer(project["is_live"])
    code = pytest.main([*ARGUMENTS, f"--basetemp={root}/tmp", *project["arguments"]], plugins=[observer])
    return [*(line.replace(root, "ROOT") for line in observer.lines), f"exit code {int(code)}"]


def observe_in_fork(project):
    with tempfile.TemporaryDirectory() as root:
        result = Path(root, "result.json")
        if (pid := os.fork()) == 0:
            try:
                signal.alarm(SECONDS_PER_PROJECT)
                for descriptor in range(3):
                    os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
                result.write_text(json.dumps(observe(project, root)))
            except BaseException:  # noqa: BLE001 - the parent shows it
                result.write_text(json.dumps(traceback.format_exc().splitlines()))
            finally:
                os._exit(0)
        _, status = os.waitpid(pid, 0)
        return result.read_text() if status == 0 else json.dumps([f"wait status {status}"])


def preload():
    for package in (importlib.import_module("_pytest"), pytest_flux.plugin):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            with contextlib.suppress(ImportError):
                importlib.import_module(module.name)
    importlib.import_module("pdb")
    # pytest collects garbage several times before it exits.
    gc.freeze()


if __name__ == "__main__":
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    preload()
    sys.dont_write_bytecode = True
    for line in sys.stdin.readlines():
        print(observe_in_fork(json.loads(line)), flush=True)
