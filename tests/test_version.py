"""A changed package has a new version, so that ``pip install -U`` installs it."""

import re

import pytest
from packaging.version import Version

import pytest_flux
from tests.release_check.versions import ROOT, digest_of, find_problem, released


def test_a_changed_package_has_a_higher_version():
    problem = find_problem(pytest_flux.__version__, digest_of(ROOT), released())
    assert problem is None, problem


def test_changelog_has_one_section_for_each_recent_version():
    sections = re.findall(r"^(.+)\n-+$", (ROOT / "CHANGELOG.rst").read_text(encoding="utf-8"), re.MULTILINE)
    versions = {Version(each).base_version for each in (*released(), pytest_flux.__version__)}
    recent = [each for each in versions if Version(each).major >= 2]
    assert sections == [*sorted(recent, key=Version, reverse=True), "Before 2.0"]


@pytest.mark.parametrize(
    ("version", "digest", "problem"),
    [
        ("0.10.0", "ten", None),
        ("0.10.1.dev0", "changed", None),
        ("0.10.0", "changed", "the package has changed since 0.10.0"),
        ("0.10.0.dev1", "changed", "the package has changed since 0.10.0"),
        ("0.9.0", "nine", "the package has changed since 0.10.0"),
        ("0.10.1", "changed", "0.10.1 is not recorded"),
    ],
)
def test_a_version_is_checked_against_the_released_digests(version, digest, problem):
    found = find_problem(version, digest, {"0.9.0": "nine", "0.10.0": "ten"})
    assert (found and found.partition(":")[0]) == problem


@pytest.mark.parametrize(
    ("file", "text", "is_change"),
    [
        ("pytest_flux/old.py", "changed", True),
        ("pytest_flux/new.lua", "", True),
        ("pyproject.toml", "[project]\ndependencies = ['more']", True),
        ("pyproject.toml", "[project]\n[tool.ruff]", False),
        ("pytest_flux/__pycache__/old.pyc", "", False),
    ],
)
def test_what_counts_as_a_change(tmp_path, file, text, is_change):
    (tmp_path / "pytest_flux" / "__pycache__").mkdir(parents=True)
    (tmp_path / "pytest_flux" / "old.py").touch()
    (tmp_path / "pyproject.toml").write_text("[project]")
    before = digest_of(tmp_path)
    (tmp_path / file).write_text(text)
    assert (digest_of(tmp_path) != before) == is_change
