"""The weekly check for a new release of flux-core."""

import shutil
import subprocess

import pytest

from pytest_flux.protocol.release import FOLLOWED
from tests.parity.newest_release import check

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="needs git")


@pytest.fixture
def tagged(tmp_path):
    def git(*words):
        subprocess.run(["git", "-C", tmp_path, *words], check=True, capture_output=True)

    def tagged(*tags):
        git("init")
        git("-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "--allow-empty", "-m", "Start")
        for tag in tags:
            git("tag", tag)
        return str(tmp_path)

    return tagged


def test_only_a_newer_release_fails(tagged):
    check(tagged("v0.9.0", f"v{FOLLOWED}", "v10.0.0-rc1"))
    with pytest.raises(SystemExit, match=r"flux-core 10\.0\.0 is out"):
        check(tagged("v9.0.0", "v10.0.0"))


def test_a_repository_without_our_release_fails(tagged):
    with pytest.raises(SystemExit, match="has no tag"):
        check(tagged("v0.9.0"))
