"""Get a Python with a given release of pytest-flux."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from tests.releases.versions import RECORD, ROOT, last_final_before, released


def last_release():
    """The commit that recorded the highest final version below ours."""
    releases = released()
    version = last_final_before(pytest_flux.__version__, releases)
    commits = subprocess.check_output(
        ["git", "log", "--format=%H", "-S", releases[version], RECORD], cwd=ROOT, text=True
    )
    return commits.split()[-1]


def python_with(release, directory):
    """`release` is a Python that has it, a wheel or a Git revision. The last two are installed in `directory`."""
    if os.path.isfile(release) and os.access(release, os.X_OK):
        return os.path.abspath(release)
    directory.mkdir()
    source = Path(release).absolute()
    if source.suffix != ".whl":
        source = directory / "source.tar"
        subprocess.run(["git", "archive", "--prefix=source/", "-o", source, release], cwd=ROOT, check=True)
    subprocess.run([sys.executable, "-m", "venv", directory / "venv"], check=True)
    python = str(directory / "venv" / "bin" / "python")
    # Test ids depend on the version of pytest.
    requirements = [f"pytest-flux[bindings,clock] @ {source.as_uri()}", f"pytest=={pytest.__version__}"]
    subprocess.run(
        [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *requirements], check=True
    )
    return python
