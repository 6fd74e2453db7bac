"""Other releases of `flux-python` than the one that is installed: the same bodies, on an embedded instance."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pytest_flux import bindings
from tests.embedded.bindings.parts import parts_of, run_parts
from tests.embedded.bindings.sides import Client, instance_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("release", ["0.82", "0.85", "0.86", "0.87", "0.88"])
@pytest.mark.heavy
def test_other_releases_of_flux_python_work(release: str, tmp_path: Path) -> None:
    instance_client = Client(
        "ours", sys.executable, os.pathsep.join([bindings.directory(), _install(release, tmp_path)])
    )
    with instance_of("embedded") as instance:
        version = instance_client.run(
            instance, "-c", "import flux.job; from importlib import metadata; print(metadata.version('flux-python'))"
        )
        assert version.stdout.startswith(f"{release}."), version.stdout
        raised = run_parts(instance, instance_client, parts_of("TOGETHER"))
    assert {part: error for part, error in raised.items() if error is not None} == {}


def _install(release: str, directory: Path) -> str:
    """Have pip put the files of a release into a directory; skips where there is no package index."""
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--only-binary=:all:", "--no-compile"]
    command += ["--retries=0", f"--target={directory}", f"flux-python=={release}.*"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"pip has no flux-python {release} for this Python: {done.stderr.splitlines()[-1]}")
    return str(directory)
