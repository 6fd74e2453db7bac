"""Which tests a plain ``.ci/run`` selects."""

import json
import os
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from tests import sampling
from tests.release_check.changed_tests import RECORD, changed_tests

MODULE = """
import pytest

@pytest.mark.parametrize("number", range(25))
def test_quick(number):
    pass

@pytest.mark.slow
@pytest.mark.parametrize("number", range({}))
def test_slow(number):
    pass

@pytest.mark.slow
@pytest.mark.tools
@pytest.mark.parametrize("number", range(7))
def test_tool(number):
    pytest.skip("not installed")
"""


def test_a_sample_depends_only_on_its_seed(monkeypatch):
    def sample(seed):
        monkeypatch.setenv(sampling.VARIABLE, seed)
        return sampling.sample(list(range(100)), one_in=5)

    assert sample("1.0") == sample("1.0") != sample("1.1")
    assert (len(sample("1.0")), len(sample(""))) == (20, 100)


@pytest.fixture
def run_sample(pytester, monkeypatch):
    """Run a sample of the slow tests of four files, and return the ids of those that have passed."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]))
    pytester.makeini("[pytest]\nmarkers =\n slow\n tools")
    sizes = {"test_one": 1, "test_many": 21, "test_changed": 12, "data/test_stored": 13}
    pytester.makepyfile(**{name: MODULE.format(size) for name, size in sizes.items()})

    def run(*options):
        result = pytester.runpytest_subprocess("-p", "tests.sampling", "-m", "slow", "-rp", *options)
        assert result.ret == 0
        return {line.split()[1] for line in result.outlines if line.startswith("PASSED ")}

    return run


@pytest.mark.slow
def test_a_sample_covers_every_file_and_all_of_the_named_ones(run_sample):
    passed = run_sample("--sample-seed=1.0", "--sample-all-of=test_changed.py", "--sample-all-of=data")
    counts = Counter(nodeid.partition("::")[0] for nodeid in passed)
    assert counts == {"test_one.py": 1, "test_many.py": 3, "test_changed.py": 12, "data/test_stored.py": 13}


@pytest.mark.slow
def test_a_sample_of_tests_depends_only_on_its_seed(run_sample):
    assert (
        run_sample("--sample-seed=1.0") == run_sample("--sample-seed=1.0", "-n2") != run_sample("--sample-seed=1.1")
    )
    assert len(run_sample("--sample-seed=")) == 47


def git(checkout, *arguments):
    identity = ["-c", "user.name=user", "-c", "user.email=user@example.org"]
    subprocess.run(["git", *identity, *arguments], cwd=checkout, check=True)


def commit(checkout, versions, *changed):
    """Record these versions, and change these test files."""
    (checkout / RECORD).write_text(json.dumps({each: f"digest of {each}." * 2 for each in versions}, indent=2))
    for name in changed:
        with (checkout / "tests" / name).open("a") as file:
            file.write(f"# {name}\n")
    git(checkout, "add", ".")
    git(checkout, "commit", "--quiet", "--message=Change")


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """A repository whose last commit is the release 1.0."""
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    # In a hook of Git, these would lead to the contributor's own repository.
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)
    path = tmp_path / "checkout"
    (path / RECORD).parent.mkdir(parents=True)
    git(path, "init", "--quiet")
    commit(path, ["0.9"], "test_same.py", "test_edited.py", "test_removed.py", "test_uncommitted.py")
    commit(path, ["0.9", "1.0"], "test_same.py")
    return path


def test_changes_count_from_the_last_final_version(checkout):
    assert changed_tests(checkout) == []
    (checkout / "tests/test_removed.py").unlink()
    commit(checkout, ["0.9", "1.0", "1.1.dev0"], "test_edited.py", "helper.py", "release_check/test_added.py")
    (checkout / "tests/test_uncommitted.py").write_text("")
    (checkout / "tests/test_untracked_é.py").touch()
    assert changed_tests(checkout) == [
        "tests/release_check/test_added.py",
        "tests/test_edited.py",
        "tests/test_uncommitted.py",
        "tests/test_untracked_é.py",
    ]


def test_all_tests_count_as_changed_in_a_shallow_clone(checkout, tmp_path, capsys):
    git(tmp_path, "clone", "--quiet", "--depth=1", checkout.as_uri(), "shallow")
    assert len(changed_tests(tmp_path / "shallow")) == 4
    assert "git fetch --unshallow" in capsys.readouterr().err
