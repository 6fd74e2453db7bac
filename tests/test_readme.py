"""README.rst is true: its code runs, and its commands print what it says. So do those of other pages."""

from __future__ import annotations

import itertools
import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.protocol.release import FOLLOWED, parse_release
from tests.conftest import LEFT_OUT, find_system_flux, system_version
from tests.plugin.examples import write_snippets

ROOT = Path(__file__).parent.parent
README = ROOT / "README.rst"
PAGES = [README, ROOT / "docs" / "flux-start.rst"]
WITH_FILES = [ROOT / "docs" / f"{name}.rst" for name in ("index", "installation", "tutorial", "replay")]
"""The pages whose commands run in a directory with the files that the page shows."""

_VARIES = (
    (re.compile(r"^[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d\.\d{6} \S+ \d{4}", re.MULTILINE), "TIME"),
    (re.compile(r"pid \d+"), "pid PID"),
    # Both are real times since the submission, which exceed "0s" on a busy machine.
    (re.compile(r"ran from [\d.]+s to [\d.]+s"), "ran from START to END"),
    (re.compile(r"\d+\.\d+s$", re.MULTILINE), "SECONDS"),
    (re.compile(r"/tmp/flux-\w+"), "/tmp/flux-XXXXXX"),
    (re.compile(r"^E +$", re.MULTILINE), "E"),
    # Of sessions of pytest: their header, and whatever is as long as something in it.
    (re.compile(r"\(/.*/pytest_flux/embedded/"), "(PACKAGE/embedded/"),
    (re.compile(r"^platform .*", re.MULTILINE), "PLATFORM"),
    (re.compile(r"^(plugins|rootdir): .*\n", re.MULTILINE), ""),
    (re.compile(r"\d+\.\d+ms$", re.MULTILINE), "MILLISECONDS"),
    (re.compile(r" in \d+\.\d+s\b"), ""),
    (re.compile(r"ƒ\w+"), "JOBID"),
    # What is not said on a laptop.
    (re.compile(r"broker='embedded'"), "size=1"),
    (re.compile(rf"\b(?:{re.escape(socket.gethostname())}|laptop)\b"), "HOST"),
    (re.compile(r"([=_-])\1{3,}"), r"\1\1\1"),
)


def _blocks(text: str) -> list[str]:
    """Literal and code blocks, unindented."""
    found = re.findall(r"(?:::|code-block:: \w+)\n\n((?:(?: {4,}.*)?\n)+)", text)
    return [re.sub(r"^ {4}", "", block, flags=re.MULTILINE).strip("\n") + "\n" for block in found]


def _sessions(*pages: Path) -> list[tuple[str, str]]:
    """Commands after a `$`, and the output that follows."""
    blocks = [block for page in pages for block in _blocks(page.read_text(encoding="utf-8"))]
    found = [re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)+)", block, flags=re.MULTILINE) for block in blocks]
    return list(dict.fromkeys(itertools.chain(*found)))


def _normalize(text: str) -> str:
    for pattern, replacement in _VARIES:
        text = pattern.sub(replacement, text)
    return text


def _as_on_a_laptop() -> str:
    """Options for pytest: no plugins that tell of themselves, and no real Flux."""
    return " ".join(["--flux-broker=embedded", *(f"-p no:{name}" for name in LEFT_OUT)])


@pytest.mark.parametrize(
    ("command", "output"),
    [
        pytest.param(*session, marks=[pytest.mark.slow] if session[0].startswith("pytest") else [])
        for session in _sessions(*PAGES)
    ],
)
def test_command_prints_what_it_says(command: str, output: str, request: pytest.FixtureRequest) -> None:
    _check_output(command, output, ROOT, request)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("page", "command", "output"),
    [
        pytest.param(page, *session, id=f"{page.stem}: {session[0]}")
        for page in WITH_FILES
        for session in _sessions(page)
    ],
)
def test_command_among_the_files_of_its_page(page, command, output, tmp_path, request):
    if "import flux" in command:
        request.getfixturevalue("flux_python")
        request.getfixturevalue("no_flux_on_path")
    write_snippets(page, tmp_path)
    _check_output(command, output, tmp_path, request)


def _check_output(command: str, output: str, directory: Path, request: pytest.FixtureRequest) -> None:
    program = command.split(maxsplit=1)[0]
    # The pages describe one release of flux-core, whose brokers do not start under every version of Hydra.
    is_old = find_system_flux().path and parse_release(system_version()) < parse_release(FOLLOWED)
    if is_old or program == "mpiexec.hydra":
        request.getfixturevalue("no_flux_on_path")
    path = f"{os.path.dirname(sys.executable)}:{os.environ.get('PATH', os.defpath)}"
    if shutil.which(program, path=path) is None:
        pytest.skip(f"{program} is not installed")
    environ = {**os.environ, "PATH": path, "COLUMNS": "80", "SHELL": "/bin/bash", "PYTEST_ADDOPTS": _as_on_a_laptop()}
    # With the last three, pytest prints more.
    for name in ("TMPDIR", "CI", "BUILD_NUMBER", "TOX_ENV_DIR"):
        environ.pop(name, None)
    done = subprocess.run(
        ["/bin/bash", "-c", command],
        cwd=directory,
        env=environ,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=60,
    )
    assert _normalize(done.stdout) == _normalize(output)


@pytest.mark.slow
def test_first_screen_shows_the_fixture_and_it_works(pytester):
    first_screen = "\n".join(README.read_text(encoding="utf-8").splitlines()[:25])
    assert first_screen.count("python3 -m venv") == 2
    (code,) = (block for block in _blocks(first_screen + "\n\n") if "def test" in block)
    assert "flux_instance" in code
    pytester.makepyfile(code)
    pytester.runpytest_subprocess("--flux-broker=embedded").assert_outcomes(passed=1)


@pytest.mark.slow
def test_python_examples_pass(pytester, engine):
    examples = [block for block in _blocks(README.read_text(encoding="utf-8")) if "def test" in block]
    pytester.makepyfile("\n".join(examples))
    # Real brokers have no virtual clock, which the second example uses.
    outcomes = {"embedded": {"passed": 2}, "system": {"passed": 1, "skipped": 1}}
    pytester.runpytest_subprocess(f"--flux-broker={engine}").assert_outcomes(**outcomes[engine])


@pytest.mark.slow
def test_example_in_the_docstring_of_the_package_passes(pytester):
    [code] = _blocks(pytest_flux.__doc__)
    pytester.makepyfile(code)
    pytester.runpytest_subprocess("--flux-broker=embedded").assert_outcomes(passed=1)
