"""`flux-start` against what real `flux start` 0.88 was recorded doing (flux-start-cases.json)."""

from __future__ import annotations

import itertools
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from _pytest.mark import ParameterSet

from pytest_flux.launcher.engine import EMBEDDED_BROKER
from pytest_flux.protocol import changes
from tests.conformance.differences import DIFFERENCES
from tests.login_node import skip_on_login_node

CASES: list[dict[str, Any]] = json.loads(Path(__file__).with_name("flux-start-cases.json").read_text())

# What varies from run to run, and what stands for it in the recordings. A log line begins with a time stamp, which is
# not recorded. It has had a year since flux-core 0.71.
_NORMAL = (
    (re.compile(r"^[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d\.\d{6} \S+ (\d{4} )?", re.MULTILINE), ""),
    (re.compile(r"\(pid \d+\)"), "(pid <PID>)"),
    # The recorded release gives every instance the same name.
    (re.compile(r"(kvsname=)test-\d+"), r"\1-"),
    (re.compile(r"(rundir=)/\S*/flux-\w+"), r"\1<RUNDIR>"),
    (re.compile(r"(\(rc=\d+\)) \d+\.\d+s"), r"\1 <TIME>"),
    (re.compile(r"(^|\s)/\S*/flux-broker\b"), r"\1<BROKER>"),
    (re.compile(r"-c\S*(/etc/flux/system/conf\.d)"), r"-c<PREFIX>\1"),
)


def normalize(text: str) -> str:
    text = text.replace(EMBEDDED_BROKER, "<BROKER>")
    for pattern, replacement in _NORMAL:
        text = pattern.sub(replacement, text)
    return text


def _is_end(line: str) -> bool:
    return "(pid <PID>)" in line


def in_any_order(text: str) -> list[str]:
    """Lines, those about ends of brokers that follow each other sorted: several may end at one moment."""
    result: list[str] = []
    for is_end, lines in itertools.groupby(text.splitlines(), key=_is_end):
        block = list(lines)
        result += sorted(block) if is_end else block
    return result


def run_case(case: dict[str, Any], engine: str, directory: Path) -> dict[str, Any]:
    if case["setup"]:
        subprocess.run(["/bin/bash", "-c", case["setup"]], cwd=directory, check=True)
    environ = {**os.environ, "SHELL": "/bin/bash", **case["env"]}
    # Some cases look for the rundir where it was when they were recorded.
    environ.pop("TMPDIR", None)
    # A case that brings its own broker shows what the launcher does with any.
    choice = "auto" if "FLUX_EXEC_PATH_PREPEND" in case["env"] else engine
    command = [
        sys.executable,
        "-m",
        "pytest_flux.launcher.flux_start",
        f"--broker={choice}",
        *case["args"],
        *case["prog"],
    ]
    done = subprocess.run(
        command, cwd=directory, env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60
    )
    after = sorted(os.listdir(directory))
    return {
        "rc": done.returncode,
        "stdout": normalize(done.stdout),
        "stderr": normalize(done.stderr),
        "files": {name: (directory / name).read_text() for name in case["files"] if name in after},
        "after": after,
    }


def parameter(case: dict[str, Any]) -> ParameterSet:
    marks = [pytest.mark.needs("working ls")] if case["id"] in ("rundir-listing", "rundir-mode") else []
    if any(word.startswith("--conf=") for word in case["args"]) and case["rc"] == 0:
        marks.append(pytest.mark.since(changes.CONF))
    if case["id"] == "bad-shell":
        marks.append(pytest.mark.since(changes.MISSING_SHELL_ERROR))
    return pytest.param(case, id=case["id"], marks=marks)


@pytest.mark.parametrize("case", [parameter(case) for case in CASES])
@pytest.mark.usefixtures("english")
def test_case_is_as_recorded(case: dict[str, Any], engine: str, tmp_path: Path) -> None:
    if case["id"] == "vX-recovery-system":
        skip_on_login_node()
    expected = {key: case[key] for key in ("rc", "stdout", "stderr", "files", "after")}
    if case["id"] in DIFFERENCES:
        expected.update(DIFFERENCES[case["id"]].instead)
    result = run_case(case, engine, tmp_path)
    if case["id"] in ("vX-wrap", "vX-order") and engine == "embedded":
        # See "wrappers get Python" in tests/parity/differences.py.
        expected["stderr"] = expected["stderr"].replace("<BROKER>", f"{sys.executable} <BROKER>")
    for outcome in (expected, result):
        outcome["stderr"] = in_any_order(outcome["stderr"])
    assert result == expected


def test_differences_are_few_and_about_recorded_cases() -> None:
    assert len(DIFFERENCES) <= 5
    assert set(DIFFERENCES) <= {case["id"] for case in CASES}
