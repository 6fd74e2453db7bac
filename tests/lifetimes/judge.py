"""Run a generated project, and compare the result with what its generator has predicted."""

from __future__ import annotations

import contextlib
import io
import os
import re
import tempfile
from collections import Counter
from pathlib import Path

import pytest

from tests import leaks
from tests.lifetimes.projects import Project
from tests.warm import Template


def judge(project: Project, template: Template, broker: str) -> tuple[list[str], str]:
    """Return what is wrong with a run of the project, and its output."""
    with tempfile.TemporaryDirectory(prefix="l") as place:
        root, files, temporary = (Path(place, name) for name in "pft")
        for name, text in project.files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        files.mkdir()
        temporary.mkdir()
        arguments = [each.format(files=files) for each in project.arguments]
        before = leaks.take_snapshot((place,))
        with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(io.StringIO()) as output:
            for name in ("FLUX_URI", "PYTEST_XDIST_WORKER"):
                patch.delenv(name, raising=False)
            patch.setenv("TMPDIR", str(temporary))
            patch.setenv("LIFETIMES_FILES", str(files))
            result = template.run([f"--flux-broker={broker}", f"--basetemp={root}/base", *arguments], root)
        wrong = [*_wrong_results(project, result, root), *leaks.find_leaks(before, (place,))]
        if not ("--flux-keep=failed" in arguments and result.ret == pytest.ExitCode.TESTS_FAILED):
            wrong += [f"left behind: {name}" for name in [*os.listdir(temporary), *files.glob("run/*")]]
    return wrong, output.getvalue()


def _wrong_results(project: Project, result: pytest.RunResult, root: Path) -> list[str]:
    reports = root / "reports"
    seen, expected = Counter(reports.read_text().splitlines() if reports.exists() else ()), Counter(project.expected)
    wrong = [*(f"unexpected: {line}" for line in seen - expected), *(f"missing: {line}" for line in expected - seen)]
    if result.ret != any(not line.endswith("passed") for line in expected):
        wrong.append(f"exit code {result.ret}")
    text = result.stdout.str()
    summary = re.search(r"= flux: state leaked.*\n((?:[^=].*\n)*)", text)
    named = set(re.findall(r"^(\S+::\w+): ", summary[1], re.MULTILINE)) if summary else set()
    if named != project.leakers:
        wrong.append(f"leaks of {sorted(named)}, instead of {sorted(project.leakers)}")
    return wrong + [line for line in text.splitlines() if "internal-error" in line]
