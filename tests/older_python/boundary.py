"""``python -m tests.older_python.boundary``: run mypy for Python 3.10 on the code that other interpreters import."""

import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
TOOLS = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]


def files():
    """The Python files of the modules that the import contract names."""
    [contract] = [each for each in TOOLS["importlinter"]["contracts"] if each.get("id") == "older-python"]
    found = {ROOT / "pytest_flux/__init__.py", ROOT / "pytest_flux/embedded/__init__.py"}
    for module in contract["source_modules"]:
        path = ROOT / module.replace(".", "/")
        found.update(path.rglob("*.py") if path.is_dir() else [path.with_suffix(".py")])
    return sorted(found)


if __name__ == "__main__":
    # The stub of the package describes the API for pytest's Python.
    sources = [path for path in files() if not path.with_suffix(".pyi").exists()]
    options = ["--python-version=3.10", "--follow-imports=silent"]
    sys.exit(subprocess.call([sys.executable, "-m", "mypy", *options, *sources], cwd=ROOT))
