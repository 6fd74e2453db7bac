"""The tools that guard the code for older Pythons agree on which files those are."""

import ast

import pytest

from tests.older_python.boundary import ROOT, TOOLS, files


def test_ruff_has_the_files_of_the_import_contract():
    targets = TOOLS["ruff"]["per-file-target-version"]
    assert set(targets.values()) == {"py310"}
    of_ruff = set()
    for pattern in targets:
        start, _, rest = pattern.partition("{")
        names, _, end = rest.partition("}")
        for name in names.split(","):
            of_ruff.update(path for path in ROOT.glob(start + name + end) if path.suffix == ".py")
    # The scripts are no modules, so the contract cannot name them.
    assert of_ruff - set((ROOT / "pytest_flux/embedded/libexec").rglob("*")) == set(files())


@pytest.mark.parametrize(
    ("name", "minor"),
    [
        ("clock/startup/sitecustomize.py", 6),
        ("embedded/bindings/fallback/sitecustomize.py", 6),
        ("embedded/bindings/path/_flux/__init__.py", 6),
        ("embedded/pedantic/host_names.py", 8),
    ],
)
def test_the_files_that_any_python_loads_have_older_syntax(name, minor):
    assert ast.parse((ROOT / "pytest_flux" / name).read_text(encoding="utf-8"), feature_version=(3, minor)).body
