"""Short scripts as workflow tools write them, and what real Flux made of them: read, run, and record.

The files in ``scripts/`` have one after another: a line ``== TITLE``, the script, a line ``--``, and its result on
either engine. If an embedded instance gives another result, that follows a line ``-- embedded: NAME`` with the name
of the difference (``differences.py``). A result is the output of the script, then the sorted lines of standard error,
the exit code if that is not 0, and the processes that the script leaves running.

A shell prints ``Terminated`` or the like only if the signal hits a running child. A script that expects such a line
must therefore wait in one long ``sleep``, not in a loop of short ones.

``python -m tests.parity.scripting [PATTERN]`` runs all scripts, or those whose title has the pattern, on the real
Flux that PYTEST_FLUX_SYSTEM names, and writes their results into the files.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import psutil

import pytest_flux
from pytest_flux import FluxInstance

DIRECTORY = Path(__file__).parent / "scripts"

_VARYING = (
    (re.compile(r"ƒ[1-9A-HJ-NP-Za-km-z]+"), "ID"),
    (re.compile(r"(?<=-ID)-[A-Za-z0-9]{6}(?=/)"), ""),
    (re.compile(r"^[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d\.\d{6} \S+ \d{4} ", re.MULTILINE), ""),
    (re.compile(r"/[^\s:']*/flux-[A-Za-z0-9]{6}\b"), "RUNDIR"),
    (re.compile(r"\b\d+\.\d+s"), "TIME"),
    (re.compile(r"\(host \S+\)|on host \S+|\(on \S+\)"), "HOST"),
)
_LIMIT = 100
"""Seconds that a script may take."""
_GRACE = 1.0
"""Seconds in which processes end that a script has told to."""
_EVERY_ACTIVE_STATE = 62


class Script(NamedTuple):
    """A script and what it gives on real Flux; on an embedded one too, unless a ``difference`` has a name."""

    file: str
    title: str
    text: str
    expected: list[str]
    difference: str
    embedded: list[str]


def read(path: Path) -> list[Script]:
    """The scripts of a file."""
    scripts = []
    for part in re.split(r"^== ", path.read_text(), flags=re.MULTILINE)[1:]:
        title, _, rest = part.partition("\n")
        text, _, result = rest.partition("\n--\n")
        expected, _, other = result.partition("-- embedded: ")
        difference, _, embedded = other.partition("\n")
        lines = expected.rstrip("\n").splitlines()
        scripts.append(
            Script(path.stem, title, text, lines, difference, embedded.rstrip("\n").splitlines() if other else lines)
        )
    return scripts


def write(path: Path, scripts: list[Script]) -> None:
    """Write a file that ``read`` reads."""
    texts = []
    for script in scripts:
        lines = [f"== {script.title}", script.text.rstrip("\n"), "--", *script.expected]
        if script.difference:
            lines += [f"-- embedded: {script.difference}", *script.embedded]
        texts.append("\n".join(lines) + "\n")
    path.write_text("\n".join(texts))


def run(instance: FluxInstance, script: Script) -> list[str]:
    """What a script gives in a running instance, in which nothing of it remains."""
    mark = secrets.token_hex(8)
    # An instance that is killed may leave its run directory in the second one.
    directory, temporary = tempfile.mkdtemp(), tempfile.mkdtemp()
    environ = {**instance.env, "SCRIPT": mark, "TMPDIR": temporary, "LC_ALL": "C.UTF-8"}
    environ["FLUX_URI_RESOLVE_LOCAL"] = "1"
    done = subprocess.run(
        ["timeout", "-k1", str(_LIMIT), "bash", "-c", script.text],
        env=environ,
        cwd=directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    output, errors = (_mask(text, directory).splitlines() for text in (done.stdout, done.stderr))
    lines = output + sorted(errors)
    if done.returncode:
        lines.append(f"(exit {done.returncode})")
    lines += [f"(left: {command})" for command in _end_rest(f"SCRIPT={mark}".encode())]
    _end_jobs(instance)
    for place in (directory, temporary):
        shutil.rmtree(place, ignore_errors=True)
    return lines


def _mask(data: bytes, directory: str) -> str:
    text = data.decode(errors="backslashreplace").replace(directory, "DIR")
    for pattern, replacement in _VARYING:
        text = pattern.sub(replacement, text)
    return text


def _end_jobs(instance: FluxInstance) -> None:
    request = {
        "dry_run": False,
        "userid": os.getuid(),
        "states": _EVERY_ACTIVE_STATE,
        "severity": 0,
        "type": "cancel",
    }
    instance.rpc("job-manager.raiseall", request)
    instance.rpc("job-manager.queue-enable", {"enable": True, "all": True})
    instance.rpc("job-manager.queue-start", {"start": True, "all": True, "nocheckpoint": True})
    instance.rpc("job-manager.idle")


def _end_rest(mark: bytes) -> list[str]:
    """Kill what a script has left, and return the command lines."""
    deadline = time.monotonic() + _GRACE
    while (rest := list(_marked(mark))) and time.monotonic() < deadline:
        time.sleep(0.02)
    commands = []
    for process in rest:
        try:
            commands.append(" ".join(process.cmdline()))
            process.kill()
        except psutil.Error:
            continue
    return sorted(commands)


def _marked(mark: bytes) -> Iterator[psutil.Process]:
    for pid in psutil.pids():
        try:
            if mark in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                yield psutil.Process(pid)
        except OSError, psutil.Error:
            continue


def record(pattern: str = "") -> None:
    """See the module."""
    os.environ["PATH"] = os.path.dirname(os.environ["PYTEST_FLUX_SYSTEM"]) + os.pathsep + os.environ["PATH"]
    with pytest_flux.start(size=2, cores=2, broker="system") as instance:
        for path in sorted(DIRECTORY.glob("*.txt")):
            scripts = read(path)
            for index, script in enumerate(scripts):
                if re.search(pattern, script.title):
                    scripts[index] = script._replace(expected=run(instance, script))
            write(path, scripts)


if __name__ == "__main__":
    record(*sys.argv[1:])
