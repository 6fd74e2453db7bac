"""The build rejects an old Python, and copes with sources that have passed through Windows, as under WSL."""

import ast
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
LIBEXEC = "pytest_flux/embedded/libexec"


@pytest.fixture
def source(tmp_path):
    pytest.importorskip("hatchling", reason="hatchling is not installed")
    junk = shutil.ignore_patterns(".*", "tests", "benchmarks", "__pycache__")
    return shutil.copytree(ROOT, tmp_path / "source", ignore=junk)


def build(source, function, mode):
    """Give all files in libexec the same mode, and call a function of the build backend."""
    for path in (source / LIBEXEC).rglob("*"):
        if path.is_file():
            path.chmod(mode)
    program = f"import hatchling.build; hatchling.build.{function}('dist')"
    subprocess.run([sys.executable, "-c", program], cwd=source, check=True, timeout=300)


def executables(root):
    files = [path for path in (root / LIBEXEC).rglob("*") if path.is_file()]
    return sorted(str(path.relative_to(root)) for path in files if path.stat().st_mode & 0o100)


@pytest.mark.slow
@pytest.mark.parametrize("mode", [0o644, 0o777], ids=oct)
def test_a_wheel_has_the_right_executable_bits(source, mode):
    build(source, "build_wheel", mode)
    [path] = source.glob("dist/*.whl")
    with zipfile.ZipFile(path) as wheel:
        files = [each for each in wheel.infolist() if each.filename.startswith(LIBEXEC)]
    assert len({each.filename for each in files}) == len(files)
    assert sorted(each.filename for each in files if each.external_attr >> 16 & 0o100) == executables(ROOT)


@pytest.mark.slow
def test_an_editable_build_restores_them_in_the_sources(source):
    pytest.importorskip("editables", reason="editables is not installed")
    build(source, "build_editable", 0o644)
    assert executables(source) == executables(ROOT)


@pytest.mark.slow
def test_an_old_python_is_told_which_one_we_need(source):
    ast.parse((source / "hatch_build.py").read_text(), feature_version=(3, 8))
    oldest = tomllib.loads((source / "pyproject.toml").read_text())["project"]["requires-python"].removeprefix(">=")
    major, minor = map(int, oldest.split("."))
    program = f"import sys, hatchling.build as it; sys.version_info = ({major}, {minor - 1}); it.build_wheel('dist')"
    done = subprocess.run([sys.executable, "-c", program], cwd=source, capture_output=True, text=True, timeout=300)
    assert done.returncode == 1
    assert done.stderr.startswith(f"pytest-flux needs Python {oldest} or newer, ")


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_git_keeps_the_line_ends(tmp_path):
    shutil.copy(ROOT / ".gitattributes", tmp_path)
    shutil.copy(ROOT / LIBEXEC / "flux", tmp_path)
    for arguments in ("init --quiet", "add .", "-c core.autocrlf=true checkout-index --prefix=clone/ flux"):
        subprocess.run(["git", *arguments.split()], cwd=tmp_path, check=True)
    assert b"\r" not in (tmp_path / "clone/flux").read_bytes()
