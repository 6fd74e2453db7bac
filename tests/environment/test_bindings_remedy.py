"""The advice for missing bindings names the command that works in this Python."""

import sys

import pytest

from pytest_flux.environment import bindings_remedy, python_path
from pytest_flux.environment.bindings_remedy import install_command


@pytest.mark.parametrize(
    ("has_wheel", "packages", "command"),
    [
        (True, "pip", "pip install 'pytest-flux[bindings]'"),
        (False, "pip yaml ply", "flux-start --install-bindings"),
        (False, "pip yaml", "flux-start --install-bindings && pip install ply"),
        (False, "", "flux-start --install-bindings && uv pip install pyyaml ply"),
        (False, "pip flux", "pip install pyyaml ply"),
    ],
)
def test_the_command(tmp_path, monkeypatch, has_wheel, packages, command):
    for name in packages.split():
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").touch()
    monkeypatch.setattr(bindings_remedy, "_has_wheel", lambda: has_wheel)
    monkeypatch.setattr(python_path, "find_library", lambda _: str(tmp_path) if "flux" in packages else None)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "path", [str(tmp_path)])
        found = install_command()
    assert found == command


def test_a_python_that_is_newer_than_the_wheels_is_not_told_to_install_one(monkeypatch):
    monkeypatch.setattr(bindings_remedy, "NEWEST_WHEEL", sys.version_info.minor - 1)
    assert "[bindings]" not in install_command()
