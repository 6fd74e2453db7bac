"""Run a generated project, and compare the result with what its generator has predicted."""

from __future__ import annotations

import contextlib
import io
import os
import re
import tempfile
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from tests import leaks
from tests.plugin.instances.lifetimes.projects import Project
from tests.warm import Template


class Run(NamedTuple):
    """``reports`` has the lines that the conftest has written. ``problems`` are leftovers and internal errors."""

    result: pytest.RunResult
    reports: list[str]
    problems: list[str]
    output: str


def judge(project: Project, template: Template, broker: str) -> tuple[list[str], str]:
    """Return what is wrong with a run of the project, and its output."""
    run = run_project(project, template, broker)
    return [*_wrong_results(project, run.result, run.reports), *run.problems], run.output


def run_project(project: Project, template: Template, broker: str, *options: str) -> Run:
    with tempfile.TemporaryDirectory(prefix="l") as place:
        root, files, temporary = (Path(place, name) for name in "pft")
        for name, text in project.files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        files.mkdir()
        temporary.mkdir()
        arguments = [each.format(files=files) for each in (*project.arguments, *options)]
        before = leaks.take_snapshot()
        with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(io.StringIO()) as output:
            for name in ("FLUX_URI", "PYTEST_XDIST_WORKER"):
                patch.delenv(name, raising=False)
            patch.setenv("TMPDIR", str(temporary))
            patch.setenv("LIFETIMES_FILES", str(files))
            result = template.run([f"--flux-broker={broker}", f"--basetemp={root}/base", *arguments], root)
        reports = (root / "reports").read_text().splitlines() if (root / "reports").exists() else []
        wrong = [*leaks.find_leaks(before, (place,)), *(line for line in result.outlines if "internal-error" in line)]
        if not ("--flux-keep=failed" in arguments and result.ret == pytest.ExitCode.TESTS_FAILED):
            wrong += [f"left behind: {name}" for name in [*os.listdir(temporary), *files.glob("run/*")]]
    return Run(result, reports, wrong, output.getvalue())


def _wrong_results(project: Project, result: pytest.RunResult, reports: list[str]) -> list[str]:
    seen, expected = Counter(reports), Counter(project.expected)
    wrong = [*(f"unexpected: {line}" for line in seen - expected), *(f"missing: {line}" for line in expected - seen)]
    if result.ret != any(not line.endswith("passed") for line in expected):
        wrong.append(f"exit code {result.ret}")
    text = result.stdout.str()
    summary = re.search(r"= flux: state leaked.*\n((?:[^=].*\n)*)", text)
    named = set(re.findall(r"^(\S+::\w+): ", summary[1], re.MULTILINE)) if summary else set()
    if named != project.leakers:
        wrong.append(f"leaks of {sorted(named)}, instead of {sorted(project.leakers)}")
    return wrong
