"""Run a user's project in a fresh pytest, and return the verdict that the user sees for each test.

This file is also a plugin of that session.
"""

import itertools
import json
import os
import shutil
import subprocess
from typing import NamedTuple

RECORD = "verdicts.json"
TIMEOUT = 1800
# Without compiled files, each `flux` command would take several times as long.
LEFT_OUT = ("FLUX_", "PYTHONPATH", "PYTEST_ADDOPTS", "PYTHONDONTWRITEBYTECODE")


class Session(NamedTuple):
    verdicts: dict[str, str]
    """By test id. A test that has vanished from pytest's counts is absent."""
    failures: dict[str, str]
    findings: dict[str, list[str]]
    """The codes in the terminal summary."""
    exit_code: int
    output: str


def pytest_terminal_summary(terminalreporter):
    verdicts, failures, findings = {}, {}, {}
    # A test with an error at teardown is also counted as passed, so later categories win.
    for category in ("passed", "xpassed", "xfailed", "skipped", "error", "failed"):
        for report in terminalreporter.stats.get(category, []):
            verdicts[report.nodeid] = category
            if report.failed:
                failures[report.nodeid] = report.longreprtext
    for report in itertools.chain(*terminalreporter.stats.values()):
        for finding in getattr(report, "flux_findings", ()):
            findings.setdefault(report.nodeid, []).append(finding["code"])
    (terminalreporter.config.rootpath / RECORD).write_text(json.dumps([verdicts, failures, findings]))


def path_without_flux(directory):
    """Return our PATH without any `flux`. It may be in /usr/bin, so link its neighbors in `directory`."""
    places = os.environ.get("PATH", os.defpath).split(os.pathsep)
    for number, place in enumerate(places):
        if shutil.which("flux", path=place):
            copy = directory / f"bin{number}"
            copy.mkdir()
            for name in set(os.listdir(place)) - {"flux"}:
                (copy / name).symlink_to(os.path.join(place, name))
            places[number] = str(copy)
    return os.pathsep.join(places)


def run_session(python, project, arguments, *, flux=None, launcher=()):
    """Run pytest in `project`, with no plugin but ours, and with the command `flux` on PATH, if any."""
    shutil.copy(__file__, project)
    path = [os.path.dirname(python), *([os.path.dirname(flux)] if flux else []), path_without_flux(project)]
    environ = {name: value for name, value in os.environ.items() if not name.startswith(LEFT_OUT)}
    environ.update(PATH=os.pathsep.join(path), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    plugins = ["-p", "pytest_flux.plugin", "-p", "verdicts", "-p", "no:cacheprovider"]
    done = subprocess.run(
        [*launcher, python, "-m", "pytest", *plugins, f"--basetemp={project}/tmp", *arguments],
        cwd=project,
        env=environ,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT,
    )
    if not (project / RECORD).exists():
        raise RuntimeError(f"pytest exited with {done.returncode} before its summary:\n{done.stdout}")
    return Session(*json.loads((project / RECORD).read_text()), done.returncode, done.stdout)
