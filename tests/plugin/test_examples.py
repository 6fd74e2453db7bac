"""The projects in examples/, and the snippets in docs/, as users run them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys

import psutil
import pytest

from pytest_flux.findings.codes import CODES, NOTICE
from pytest_flux.protocol import release_policy
from tests import leaks
from tests.capabilities import lacks
from tests.conftest import WITHOUT_RETRIES
from tests.plugin.conftest import Run
from tests.plugin.examples import ROOT, SNIPPET, write_snippets, write_starter

NOTICES = {"clock": ["waits-stretched"], "scopes": ["leaked-state"]}
"""The notices that the tests of a page cause on purpose."""


def _fail_on_notices(allowed: list[str]) -> str:
    """An option that names each notice, because the bare filter ``error`` leaves out the newer ones."""
    notices = [name for name, code in CODES.items() if code.kind == NOTICE and name not in allowed]
    return "--flux-findings=" + ",".join(f"error:{name}" for name in notices)


@pytest.fixture
def project(pytester: pytest.Pytester) -> pytest.Pytester:
    shutil.copytree(ROOT / "examples" / "project", pytester.path, dirs_exist_ok=True)
    return pytester


@pytest.mark.usefixtures("project")
def test_project(run_pytest: Run) -> None:
    result = run_pytest("--flux-broker=embedded", _fail_on_notices(allowed=["leaked-state"]))
    result.assert_outcomes(passed=14)
    result.stdout.fnmatch_lines(["test_module.py::test_leaves_a_key: two_brokers: KVS key left"])


@pytest.mark.slow
def test_project_with_workers(project: pytest.Pytester) -> None:
    pytest.importorskip("xdist")
    project.runpytest_subprocess("--flux-broker=embedded", "-n2").assert_outcomes(passed=14)


@pytest.mark.usefixtures("project")
def test_report_of_a_failure(run_pytest: Run) -> None:
    result = run_pytest("--flux-broker=embedded", "failing.py")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["E *job ƒ*: sh: failed, exit code 3", "E *something is wrong", "*flux: broker*"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ("", "", None),
        ('== "COMPLETED"', 'in ("COMPLETED", "FAILED")', "['a', 'b', 'c'] == ['a', 'b', 'b']"),
        ("< SECONDS_PER_CHUNK", "< 60", "CalledProcessError: Command '['flux', 'jobs'"),
        ('f"-N{nodes}"', '"-N1"', "(1, 'COMPLETED') != (4, 'COMPLETED')"),
        (" in ACTIVE:", " in ACTIVE - {'SCHED'}:", "chunk a has failed 2 times"),
        (" in ACTIVE:", " in ACTIVE - {'CLEANUP'}:", "['flux', 'submit', '-N0', 'solver', 'a']"),
        ('f"-N{nodes}"', '"-N4"', "FAILED test_tool.py::test_node_failure"),
    ],
    ids=[
        "correct",
        "ignores a crash",
        "runs out of time",
        "uses one node",
        "stops at SCHED",
        "stops at CLEANUP",
        "counts on a lost node",
    ],
)
def test_tool_in_an_allocation(pytester, run_pytest, right, wrong, message):
    shutil.copytree(ROOT / "examples" / "allocation", pytester.path, dirs_exist_ok=True)
    tool = pytester.path / "tool.py"
    tool.write_text(tool.read_text().replace(right, wrong))
    result = run_pytest(_fail_on_notices(allowed=["clock-jumped"]), "-x")
    if message is None:
        result.assert_outcomes(passed=2)
    else:
        assert result.parseoutcomes()["failed"] == 1
        assert message in result.stdout.str()


@pytest.mark.slow
def test_starter(pytester):
    write_starter(pytester.path)
    result = pytester.runpytest_subprocess("-Werror", "test_tool.py")
    result.assert_outcomes(passed=3)
    result.stdout.no_fnmatch_line("=* flux: *")


@pytest.mark.slow
@pytest.mark.parametrize("state", ["DEPEND", "PRIORITY", "SCHED", "CLEANUP"])
def test_starter_notices_a_tool_that_takes_a_state_for_the_end(pytester, run_pytest, state):
    write_starter(pytester.path)
    tool = pytester.path / "tool.py"
    tool.write_text(tool.read_text().replace(" in ACTIVE:", f" in ACTIVE - {{{state!r}}}:"))
    result = run_pytest("test_tool.py::test_request")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["> *assert tool.simulate(minutes=30)", "E *assert False"])


@pytest.mark.slow
def test_starter_notices_a_misspelled_option(pytester, run_pytest):
    """The starter's test that expects a rejected job fails if the rejection is caused by a misspelled option."""
    write_starter(pytester.path)
    tool = pytester.path / "tool.py"
    tool.write_text(tool.read_text().replace('"-N4"', '"--nodez=4"'))
    result = run_pytest("test_tool.py::test_limit_of_the_queue")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["E *unrecognized arguments: --nodez=4*"])


@pytest.mark.slow
@pytest.mark.since(release_policy.NEWEST)
def test_instance_for_several_ci_steps(pytester, engine, monkeypatch):
    write_snippets(ROOT / "docs" / "ci.rst", pytester.path)
    pytester.makepyfile("def test(flux_instance): assert flux_instance.run('flux job last').returncode == 0")
    # The steps choose their broker by PATH.
    places = [os.path.dirname(sys.executable), os.environ["PATH"] if engine == "system" else os.defpath]
    monkeypatch.setenv("PATH", os.pathsep.join(places))

    def step(name):
        return subprocess.run(["sh", f"{name}_flux.sh"], capture_output=True, text=True, timeout=120, check=False)

    earlier = set(psutil.pids())
    assert step("stop").returncode == 0
    assert step("start").returncode == 0
    try:
        used = step("use")
    finally:
        stopped = step("stop")
    assert (used.returncode, stopped.returncode) == (0, 0), used.stdout + used.stderr + stopped.stderr
    assert used.stdout.startswith("hello\nhello\n")
    assert not leaks.wait_for_end(leaks.find_our_processes(set(psutil.pids()) - earlier), 60.0)
    assert step("stop").returncode == 0


def _pages():
    """The pages with snippets. The tutorial works with every supported Flux."""
    as_followed = pytest.mark.since(release_policy.NEWEST)
    for page in sorted((ROOT / "docs").glob("*.rst")):
        if SNIPPET.search(page.read_text(encoding="utf-8")):
            yield pytest.param(page, id=page.stem, marks=() if page.stem == "tutorial" else as_followed)


@pytest.mark.parametrize("page", list(_pages()))
@pytest.mark.slow
def test_snippets(pytester, run_pytest, page, engine, monkeypatch):
    """The code examples of each documentation page form a project whose tests pass or skip on every engine."""
    files = write_snippets(page, pytester.path)
    if any("sandbox=" in text for text in files.values()) and lacks("bubblewrap"):
        pytest.skip("this system lacks bubblewrap")
    # Modules and plugins of brokers, and tools that import `flux`, are loaded by a test.
    scripts = [
        file
        for file, text in files.items()
        if not file.startswith(("test_", "conftest"))
        and not re.search("mod_main|ValidatorPlugin|^import flux$", text, re.MULTILINE)
    ]
    for script in scripts:
        assert pytester.runpython(pytester.path / script).ret == 0
    if any(file.startswith("test_") for file in files):
        if "anyio" in page.read_text(encoding="utf-8"):
            monkeypatch.setenv("PYTEST_ADDOPTS", WITHOUT_RETRIES)
        # Any other notice would be a false one. Whether the clock jumps over work depends on the machine's load.
        filters = _fail_on_notices(allowed=["clock-jumped", *NOTICES.get(page.stem, ())])
        assert run_pytest(f"--flux-broker={engine}", filters).ret == 0
