"""The released versions, each with a digest of its package. ``python -m tests.release_check.versions`` adds this one.

``pip install -U`` from a Git URL replaces the code only if the version has changed. Digests show whether the package
has changed without the help of tags or history, which a shallow clone and an sdist lack.
"""

import hashlib
import json
import sys
import tomllib
from pathlib import Path

from packaging.version import Version

import pytest_flux

ROOT = Path(__file__).parents[2]
RECORD = Path(__file__).with_suffix(".json")


def released():
    return json.loads(RECORD.read_text(encoding="utf-8"))


def digest_of(root):
    """A digest of the package's files and metadata, without the files that Python and editors leave among them."""
    contents = {"project": tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]}
    for path in (root / "pytest_flux").rglob("*"):
        is_generated = path.parent.name == "__pycache__" or path.name.startswith(".") or path.name.endswith("~")
        if path.is_file() and not is_generated:
            contents[path.relative_to(root).as_posix()] = hashlib.sha256(path.read_bytes()).hexdigest()
    return hashlib.sha256(json.dumps(contents, sort_keys=True).encode()).hexdigest()


def find_problem(version, digest, releases):
    """Say why a package with this digest may not have this version, or return None."""
    last = max(releases, key=Version)
    if (version, digest) == (last, releases[last]):
        return None
    if Version(version) <= Version(last):
        return f"the package has changed since {last}: set a higher version in pytest_flux/_version.py"
    if not Version(version).is_devrelease:
        return (
            f"{version} is not recorded: use {version}.dev0 for now, or run `python -m tests.release_check.versions`"
        )
    return None


if __name__ == "__main__":
    version, releases = pytest_flux.__version__, released()
    if Version(version) <= max(map(Version, releases)):
        sys.exit(f"{version} is not higher than the last release: change pytest_flux/_version.py")
    RECORD.write_text(json.dumps({**releases, version: digest_of(ROOT)}, indent=2) + "\n", encoding="utf-8")
