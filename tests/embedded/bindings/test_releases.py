"""Other releases of `flux-python` than the one that is installed: the same bodies, on an embedded instance."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from pytest_flux import bindings
from pytest_flux.launcher.install_bindings import _install_newest_wheel, pinned_versions
from pytest_flux.launcher.spec import LaunchError
from tests.embedded.bindings.parts import parts_of, run_parts
from tests.embedded.bindings.sides import Client, instance_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("release", pinned_versions())
@pytest.mark.heavy
def test_other_releases_of_flux_python_work(release: str, tmp_path: Path, capsys) -> None:
    instance_client = Client(
        "ours", sys.executable, os.pathsep.join([bindings.directory(), _install(release, tmp_path, capsys)])
    )
    with instance_of("embedded") as instance:
        version = instance_client.run(
            instance, "-c", "import flux.job; from importlib import metadata; print(metadata.version('flux-python'))"
        )
        assert version.stdout.startswith(release), version.stdout
        raised = run_parts(instance, instance_client, parts_of("TOGETHER"))
    assert {part: error for part, error in raised.items() if error is not None} == {}


def _install(release: str, directory: Path, capsys) -> str:
    """Have pip put the files of a release into a directory; skips where there is no package index."""
    try:
        _install_newest_wheel(str(directory), release)
    except LaunchError as error:
        if "HASHES" in capsys.readouterr().err:
            raise
        pytest.skip(f"cannot download flux-python {release}: {error}")
    return str(directory)
