"""Hundreds of commands by the real `flux` and by ours, on one embedded instance: all output and exit codes.

Usage and help texts are not compared: ours say the same in other words. What else differs is here by name.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

import pytest_flux
from pytest_flux import FluxInstance
from tests.shell import PYTHON

pytestmark = [pytest.mark.system_flux, pytest.mark.slow]

COMMANDS = [
    line
    for line in (Path(__file__).parent / "commands.txt").read_text().splitlines()
    if line and not line.startswith("#")
]
CONFIG = {
    "queues": {"batch": {"policy": {"limits": {"duration": "8h"}}}, "debug": {}},
    "policy": {"jobspec": {"defaults": {"system": {"queue": "batch", "duration": "1h"}}}},
}
SETUP = """
set -e
flux queue start --all --quiet
flux submit --wait -n1 true
flux submit --wait -n2 --job-name=named --setattr=a.b=1 sh -c 'echo out; echo err >&2'
flux submit --wait -n1 sh -c 'exit 3' || true
flux kvs put a.b=1 a.c='"str"' a.d.e='{"x":[1,2]}' link.t=5
flux kvs link a.b lnk
flux kvs eventlog append log foo '{"a":1}'
flux resource drain 1 some reason here
wide=$(flux submit -N2 -n4 -t1h hostname)
flux job wait-event -q $wide clean
flux submit -q debug -n1 --urgency=hold sleep 1
running=$(flux submit -n1 -t 100m sleep 1000)
# A task that started later would look like a leak of the first test.
flux job wait-event -q -p exec $running shell.start
echo $running $wide
"""
DIFFERENCES = {
    "a group without a command says what is missing": ["flux kvs", "flux event", "flux cron", "flux R"],
    "a group names the command that it does not know": ["flux kvs nope", "flux kvs dropcache", "flux R nope"],
    "manual pages of flux-core are often not installed": ["flux help nope"],
    "an error names the line of a file that is no text": ["flux batch -n1 /bin/true"],
    "an error says that the job has no URI": ["flux jobs -an -o '{uri} {uri.local}'"],
    "an error says how to cut a list of hosts": ["flux resource list -no '{ranks} {nodelist:.2}'"],
    "options may stand after arguments": ["flux job wait-event -v -c 2 $held submit -t 0.1 | cut -d' ' -f2"],
    "who speaks is always named": ["flux submit --input=0-1 true", "flux job list-inactive --since=nope"],
    "a mask of flags is a number": ["flux module debug --setbit x kvs"],
    "one line says which URI cannot be resolved, and why": [
        "flux proxy 1 true",
        "flux proxy nope: true",
        "flux proxy",
    ],
    "a complaint about colors ends its line": ["flux job eventlog -L=always $held | wc -l"],
    "help is in our words, in fewer lines": ["flux sproc ps -h | wc -l"],
    "members of R come in one order": [
        "flux R encode -r0-1 -c0-1 -g0 -H 'n[0-1]' -p a:0 | python3 -m json.tool --compact"
    ],
    "the command has one name in errors": ["flux post-job-event"],
}
"""Why both sides differ, and the commands in which they do."""
PART = 50

_VARYING = (
    (re.compile(r"\(s=\d+,d=\d+\)"), ""),
    (re.compile(r" *\d+\.\d+[sm]?\b"), " N"),
    # A running job's time has no decimal point if it happens to be whole.
    (re.compile(r"( R +\d+ +\d+) +\d+[sm]\b"), r"\1 N"),
    (re.compile(r"running \(\d+[sm]\)"), "running ( N)"),
    # `flux uptime` shows the time of day, and a run time that may be whole, too.
    (re.compile(r"^ \d\d:\d\d:\d\d run (N|\d+[sm]),"), " TIME run N,"),
    (re.compile(r"ƒ\w{6,}|\bf[1-9A-HJ-NP-Za-km-z]{9,}\b"), "ID"),
    # The name of a job's directory ends with random characters.
    (re.compile(r"(/jobtmp-\d+-ID)-\w{6}"), r"\1"),
    # Each command that cannot enter its directory gets a new one in the rundir.
    (re.compile(r"(/flux-\w{6})/flux-\w{6}$", re.MULTILINE), r"\1/PRIVATE"),
    (re.compile(r"^usage: .*?(?=^[\w-]+: (?:error|ERROR)|\Z)", re.MULTILINE | re.DOTALL | re.IGNORECASE), "USAGE"),
)


class Shown(NamedTuple):
    """What a command printed, and its exit code."""

    code: int
    output: str
    errors: str


class Instance(NamedTuple):
    """An instance with jobs in several states, and where either `flux` is."""

    running: FluxInstance
    jobs: dict[str, str]
    real: str
    ours: str

    def run(self, command: str, directory: str) -> Shown:
        """Run a command line whose `flux` is the one in a directory."""
        environ = {**self.running.env, **self.jobs, "PATH": f"{directory}:{os.defpath}"}
        done = subprocess.run(
            ["timeout", "-k1", "30", "sh", "-c", command],
            env=environ,
            cwd=self.running.rundir,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="backslashreplace",
            check=False,
        )
        return Shown(done.returncode, *(_mask(text, directory) for text in (done.stdout, done.stderr)))


def _mask(text: str, directory: str) -> str:
    text = text.replace(directory + "/", "")
    for pattern, replacement in _VARYING:
        text = pattern.sub(replacement, text)
    return "".join(sorted(text.splitlines(keepends=True), key=_source_of))


def _source_of(line: str) -> tuple[bool, bool]:
    """Separate a job's exceptions and exit code from its output ("a failed start is reported sooner").

    They come from different event logs, and are printed as they arrive. That order varies on real brokers too.
    """
    return line.startswith("flux-job: task(s) exited"), line.startswith(" N: job.exception ")


@pytest.fixture(scope="module")
def instance(system_flux: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Instance]:
    place = tmp_path_factory.mktemp("commands")
    ours = place / "bin"
    ours.mkdir()
    script = f'#!/bin/sh\nexec {PYTHON} -m pytest_flux.embedded.commands.flux "$@"\n'
    (ours / "flux").write_text(script)
    (ours / "flux").chmod(0o755)
    with pytest_flux.start(size=4, broker="embedded", conf=CONFIG) as running:
        lines = running.run(["sh", "-c", SETUP], check=True).stdout.split()
        held, active, wide = lines[-3:]
        jobs = {"held": held, "running": active, "wide": wide}
        yield Instance(running, jobs, os.path.dirname(shutil.which(system_flux) or system_flux), str(ours))


@pytest.mark.parametrize("first", range(0, len(COMMANDS), PART))
def test_commands_match_flux_core_except_for_the_listed_differences(instance: Instance, first: int) -> None:
    """The commands run in batches, so that a hang can be traced to one batch."""
    differing = {}
    for command in COMMANDS[first : first + PART]:
        real, ours = instance.run(command, instance.real), instance.run(command, instance.ours)
        assert (real.code, ours.code) != (124, 124), f"{command} does not end"
        if real != ours:
            differing[command] = (real, ours)
    named = {command for commands in DIFFERENCES.values() for command in commands}
    assert {command: sides for command, sides in differing.items() if command not in named} == {}
    assert named.intersection(COMMANDS[first : first + PART]) == set(differing)


def test_differences_are_in_the_list() -> None:
    assert {command for commands in DIFFERENCES.values() for command in commands} <= set(COMMANDS)
