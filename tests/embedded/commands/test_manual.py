"""Manual pages: written from the tables, without a mistake in their language, and shown by ``flux help``."""

from __future__ import annotations

import os
import pty
import re
import runpy
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from pytest_flux.embedded.commands import TABLE, manual
from pytest_flux.embedded.commands.manual import flux_topic
from pytest_flux.instance.setting_table import table
from tests.capabilities import read_terminal

ROOT = Path(__file__).parents[3]
WRITE = runpy.run_path(str(ROOT / "docs" / "manual.py"))["write"]


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("prefix")
    WRITE(directory)
    return directory / "share"


def unescaped(text: str) -> str:
    for code, letter in (("\\-", "-"), ("\\(aq", "'"), ("\\(ga", "`"), ("\\(ha", "^"), ("\\fB", ""), ("\\fR", "")):
        text = text.replace(code, letter)
    return text


def test_every_working_command_has_a_page(installed: Path) -> None:
    pages = {path.name for path in (installed / "man/man1").iterdir()}
    names = {"commands", *(entry.name for entry in TABLE)} - {"filemap", "keygen"}
    assert pages == {f"pytest-flux-{name}.1" for name in names}
    for topic in (each for each in flux_topic().subtopics if each.name not in manual.ONLY_ERRORS):
        page = installed / f"man/man1/pytest-{topic.name.replace(' ', '-')}.1"
        text = unescaped(page.read_text(encoding="utf-8"))
        for each in topic.walk():
            for option in each.options:
                assert option.hidden or not option.name or f"--{option.name}" in text, (each.name, option.name)


def test_no_file_has_a_name_that_flux_core_uses(installed: Path) -> None:
    files = {str(path.relative_to(installed)) for path in installed.rglob("*") if path.is_file()}
    assert {name for name in files if "pytest-flux" not in name} == {
        "bash-completion/completions/flux-start",
        "zsh/site-functions/_flux-start",
        "fish/vendor_completions.d/flux-start.fish",
    }


@pytest.mark.slow
def test_man_pages_can_be_generated_without_the_runtime_dependencies(tmp_path: Path) -> None:
    """When pip builds a wheel, all command modules are imported, but our other dependencies are not installed."""
    program = (
        "import runpy, sys; from pathlib import Path\n"
        "sys.modules.update(dict.fromkeys(['cramjam', 'filelock', 'psutil']))\n"
        "runpy.run_path(sys.argv[1])['write'](Path(sys.argv[2]))"
    )
    command = [sys.executable, "-c", program, str(ROOT / "docs" / "manual.py"), str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


def test_page_of_the_plugin_has_every_option(installed: Path) -> None:
    text = unescaped((installed / "man/man7/pytest-flux.7").read_text(encoding="utf-8"))
    for setting in table.OPTIONS.values():
        assert setting.option in text
    assert "flux_instance_factory" in text


@pytest.mark.tools
@pytest.mark.skipif(shutil.which("groff") is None, reason="no groff on PATH")
def test_pages_are_without_mistakes(installed: Path) -> None:
    pages = [str(path) for path in sorted(installed.glob("**/man[0-9]/*"))]
    done = subprocess.run(["groff", "-man", "-Tutf8", "-ww", "-z", *pages], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


def test_text_is_escaped_for_roff() -> None:
    assert manual.escaped(".SH -x 'y' \\z") == "\\&.SH \\-x \\(aqy\\(aq \\ez"
    assert manual.quoted('a "b"') == '"a \\(dqb\\(dq"'


@pytest.mark.slow
@pytest.mark.tools
@pytest.mark.skipif(shutil.which("man") is None, reason="no man on PATH")
def test_help_shows_the_page_on_a_terminal(tmp_path: Path) -> None:
    environ = {**os.environ, "MANPAGER": "cat", "TERM": "dumb", "MANWIDTH": "80", "TMPDIR": str(tmp_path)}
    leader, follower = pty.openpty()
    argv = [sys.executable, "-m", "pytest_flux.embedded.commands.flux", "help", "run"]
    with subprocess.Popen(argv, stdin=follower, stdout=follower, stderr=follower, env=environ) as running:
        os.close(follower)
        shown = b"".join(read_terminal(leader, lambda: running.poll() is not None))
        os.close(leader)
    assert running.returncode == 0
    assert b"FLUX-RUN(1)" in shown
    # Bold letters are typed twice, one over the other.
    assert b"--time-limit=" in re.sub(rb".\x08", b"", shown)
    assert list(tmp_path.iterdir()) == []


def test_help_is_text_for_a_pipe() -> None:
    argv = [sys.executable, "-m", "pytest_flux.embedded.commands.flux", "help", "run"]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=60)
    assert done.stdout.startswith("Usage: flux run [OPTIONS...]")


@pytest.mark.slow
def test_the_wheel_installs_the_manual_pages(tmp_path: Path) -> None:
    pytest.importorskip("hatchling", reason="hatchling is not installed")
    source = tmp_path / "source"
    shutil.copytree(ROOT, source, ignore=shutil.ignore_patterns(".*", "tests", "benchmarks", "__pycache__"))
    argv = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    done = subprocess.run(argv, cwd=source, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    (wheel,) = tmp_path.glob("*.whl")
    names = zipfile.ZipFile(wheel).namelist()
    data = wheel.name.partition("-py3")[0] + ".data/data/share"
    wanted = [
        *("man/man1/pytest-flux-start.1", "man/man1/pytest-flux-run.1", "man/man7/pytest-flux.7"),
        *(
            "pytest-flux/completion/flux.bash",
            "zsh/site-functions/_flux-start",
            "pytest-flux/completion/flux.fish",
        ),
    ]
    assert [name for name in wanted if f"{data}/{name}" not in names] == []
    assert {
        "pytest_flux/client/report/page.html",
        "pytest_flux/client/report/page.css",
        "pytest_flux/client/report/page.js",
    } <= set(names)
    assert not list(source.glob("pytest-flux-*"))
