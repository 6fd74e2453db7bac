"""One warm instance for each shape, in a run as large as those of users."""

from __future__ import annotations

import re

import pytest

from tests.plugin.conftest import Run

pytest.importorskip("xdist", reason="pytest-xdist is not installed")
pytest.importorskip("pytest_randomly", reason="pytest-randomly is not installed")

SUITE = """
import pytest

def use(flux):
    assert int(flux.getattr("size")) == flux.size
    assert flux.submit("echo hi").output().stdout == b"hi\\n"
    with open("uris", "a") as file:
        file.write(flux.uri + "\\n")

@pytest.mark.parametrize("number", range(35))
def test_plain(flux_instance, number):
    use(flux_instance)

@pytest.mark.flux(size=2)
@pytest.mark.parametrize("number", range(4))
def test_two(flux_instance, number):
    assert flux_instance.size == 2
    use(flux_instance)

@pytest.mark.flux(size=1)
@pytest.mark.parametrize("number", range(4))
def test_one(flux_instance, number):
    use(flux_instance)

@pytest.mark.flux(attrs={"tbon.topo": "kary:1"})
@pytest.mark.parametrize("number", range(4))
def test_attribute(flux_instance, number):
    assert flux_instance.getattr("tbon.topo") == "kary:1"
    use(flux_instance)

@pytest.mark.flux(personality="job")
@pytest.mark.parametrize("number", range(3))
def test_cores(flux_instance, number):
    use(flux_instance)
"""


@pytest.mark.parametrize("workers", [2, pytest.param(4, marks=[pytest.mark.slow, pytest.mark.soak])])
@pytest.mark.slow
def test_fifty_tests_of_four_shapes(run: Run, pytester: pytest.Pytester, workers: int) -> None:
    seed = f"--randomly-seed={workers}"
    result = run(SUITE, f"-n{workers}", "--flux-shared", "--flux-scope=session", "-p", "pytest_randomly", seed)
    result.assert_outcomes(passed=50)
    assert len(set((pytester.path / "uris").read_text().split())) == 4


@pytest.mark.slow
def test_without_workers(run: Run, pytester: pytest.Pytester) -> None:
    run(SUITE, "--flux-scope=session", "-p", "pytest_randomly").assert_outcomes(passed=50)
    assert len(set((pytester.path / "uris").read_text().split())) == 4


@pytest.mark.slow
def test_loadgroup_groups_tests_by_their_settings(run: Run) -> None:
    result = run(SUITE, "--flux-scope=session", "-n2", "--dist=loadgroup", "-v")
    result.assert_outcomes(passed=50)
    workers: dict[str, set[str]] = {}
    for worker, name in re.findall(r"\[(gw\d)\].* PASSED .*::(\w+)", result.stdout.str()):
        workers.setdefault(name, set()).add(worker)
    # Those of one shape, that of test_plain and test_one, may be all that a worker gets.
    assert len(workers.pop("test_plain") | workers.pop("test_one")) == 1
    assert sorted(workers) == ["test_attribute", "test_cores", "test_two"]
    assert all(len(names) == 1 for names in workers.values())


GROUPS = """
import pytest
import xdist

xdist.__version__ = "3.8.0"

def test_shared(flux_instance): pass

@pytest.mark.flux(fresh=True)
def test_private(flux_instance): pass

@pytest.mark.xdist_group("g")
def test_own_group(): pass
"""


@pytest.mark.slow
def test_an_older_xdist_fails_only_the_tests_whose_groups_it_would_lose(run: Run) -> None:
    result = run(GROUPS, "--flux-scope=session", "-n1", "--dist=loadgroup")
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["*setup of test_shared*", "*pytest-xdist 3.8.0 cannot keep*'pytest-xdist>=3.9'"])


@pytest.mark.slow
def test_limit_of_shared_instances(run: Run, pytester: pytest.Pytester) -> None:
    """A suite that needs several kinds of shared instances passes on two workers with ``--flux-max-instances=1``."""
    result = run(SUITE, "--flux-shared", "-n2", "--flux-max-instances=1")
    result.assert_outcomes(passed=50)
