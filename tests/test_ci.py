"""``.ci/run`` reports each gate that fails or cannot run. Every program that it starts is a stub here."""

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

ROOT = Path(__file__).parent.parent

pytestmark = pytest.mark.skipif(not (ROOT / ".ci").exists(), reason="the sdist has no files for CI")

README = """
    python3 -m venv .venv && .venv/bin/flux-start
    python3 -m venv .venv && .venv/bin/pytest -m readme
"""
STUB = r"""#!/bin/sh
call="${0##*/} $*"
case $call in
python3.*" -c "*) [ "${0##*/}" != "$MISSING" ] && echo "$0" || exit 1 ;;
"python3 -m venv "*)
    mkdir -p "$3/bin"
    target=$(readlink "$0")
    echo "Python ${WRONG_VERSION:-${target##*/python}}.1" >"$3/version"
    for name in flux-start lint-imports mypy pip pytest python ruff; do ln -sf "$target" "$3/bin/$name"; done ;;
"python --version") cat "${0%/*}/../version" ;;
"pytest -m readme") echo "$PYTEST_OUTPUT" ;;
pytest*)
    echo "=== ${PYTEST_FLUX_SYSTEM##*/}, $SAMPLE_SEED, $ENDINGS_SEED, $WORKERS_PER_CPU, $4, ${call##*"$4" } ===" ;;
*.changed_tests*) printf 'tests/test_%s.py\n' new old ;;
*flux" version") echo "commands: $FLUX_VERSION" ;;
flux-start*) printf 'local://%s\n' $URIS ;;
*" tests.lanes hardened -q -n "*) echo "lane hardened: skipped, no cc on PATH" ;;
*" tests.lanes elsewhere "*) echo "lane elsewhere: exit code 0" ;;
esac
case $call in $FAILING) exit 1 ;; esac
"""


class Run(NamedTuple):
    code: int
    problems: list[str]
    """The lines of the summary about omissions and failures."""
    gates: list[str]
    """The name of each gate in the summary, with its result."""
    stderr: str


@pytest.fixture
def run_ci(tmp_path):
    """Run a copy of the script: ``run_ci(*arguments, **variables)``."""
    checkout, stubs = tmp_path / "checkout", tmp_path / "bin"
    (checkout / ".ci").mkdir(parents=True)
    shutil.copy(ROOT / ".ci" / "run", checkout / ".ci")
    (checkout / ".ci" / "install-packages").write_text('exit "$INSTALL_STATUS"\n')
    (checkout / "README.rst").write_text(README)
    (checkout / ".python-version").write_text("3.14\n")
    (checkout / "pytest_flux").mkdir()
    (checkout / "pytest_flux" / "_version.py").write_text('__version__ = "7.0.0"\n')
    stubs.mkdir()
    for name in ("python3.14", "python3.15", "new-flux", "old-flux"):
        (stubs / name).write_text(STUB)
    (stubs / "git").write_text("#!/bin/sh\nprintf 'README.rst\\0deleted.py\\0'\n")
    for stub in stubs.iterdir():
        stub.chmod(0o755)

    def run(*arguments, **variables):
        environ = {"PATH": f"{stubs}:{os.environ['PATH']}", "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
        environ |= {"PYTEST_FLUX_SYSTEM": f"{stubs}/new-flux:{stubs}/old-flux"}
        environ |= {"FAILING": "", "INSTALL_STATUS": "0", "URIS": "a b c d", **variables}
        argv = ["bash", checkout / ".ci" / "run", *arguments]
        done = subprocess.run(argv, env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
        print(done.stdout, done.stderr)
        assert list(tmp_path.glob("ci-*")) == []
        output = done.stdout.replace(f"{stubs}/", "")
        problems = re.findall(r"^(?:FAILED|not run): .*(?:\n    \D.*)*", output, re.MULTILINE)
        return Run(done.returncode, problems, re.findall(r"^ *\d+ s  (.*)", output, re.MULTILINE), done.stderr)

    return run


HARDENED = "not run: lane hardened: skipped, no cc on PATH"


def on_both(gate):
    return [f"README on {version}: {gate}" for version in ("3.14", "3.15")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "gates"),
    [
        ({"FAILING": "flux-start "}, on_both("an instance")),
        ({"URIS": "a b c c"}, on_both("an instance")),
        ({"FAILING": "pytest -m readme"}, on_both("the tests")),
        ({"FAILING": "*--install-bindings"}, ["README on 3.15: the bindings"]),
        ({"PYTEST_OUTPUT": "   12 flux-python is not installed"}, on_both("no skips for the bindings")),
        ({"WRONG_VERSION": "3.14"}, ["README on 3.15: the version"]),
        ({"FAILING": "*tests.lanes elsewhere *"}, ["lane elsewhere"]),
        ({"FAILING": "pip *hatchling"}, ["install all extras"]),
        ({"FAILING": "mypy*"}, ["types"]),
        ({"FAILING": "*older_python*"}, ["types for older Pythons"]),
        ({"FAILING": "pytest *slow and not heavy *"}, ["slow tests"]),
        ({"FAILING": "*release_check.wheel */new-flux */old-flux"}, ["README from the wheel"]),
        ({"FAILING": "pytest *-m system_flux *"}, ["tests with new-flux", "quick tests with old-flux"]),
        ({"FAILING": "pytest *tests/endings"}, ["endings"]),
    ],
)
def test_a_failure_fails_the_run_but_does_not_stop_it(run_ci, variables, gates):
    run = run_ci("release", **variables)
    assert (run.code, run.problems) == (1, [HARDENED, *(f"FAILED: {gate} (exit 1)" for gate in gates)])
    assert run.gates[-2].startswith("endings")


@pytest.mark.slow
def test_the_summary_names_the_first_failed_tests(run_ci):
    errors = [f"ERROR tests/test_jobs.py::test_run[{number}] - 100% left behind" for number in range(20)]
    output = "\n".join(["a traceback", "=== short test summary info ===", *errors])
    run = run_ci("readme-3.15", FAILING="pytest -m readme", PYTEST_OUTPUT=output)
    assert run.problems[1:] == ["\n    ".join(["FAILED: README on 3.15: the tests (exit 1)", *errors[:12]])]


@pytest.mark.slow
def test_each_step_of_a_release_has_its_own_tests(run_ci):
    run = run_ci("release")
    assert (run.code, run.problems) == (0, [HARDENED])
    assert run.gates.count("install all extras") == 1
    assert run.gates[-6:] == [
        "slow tests: , , , 1.5, slow and not heavy and not soak and not system_flux, tests",
        "README from the wheel",
        "tests with new-flux: new-flux, 7.0.0, , 1.5, system_flux and not soak, tests",
        "quick tests with old-flux: old-flux, , , 1.5, system_flux and not slow, tests",
        "endings: new-flux, 7.0.0, 7.0.0, 1.5, soak, tests/endings",
        "in all",
    ]


@pytest.mark.slow
def test_a_change_is_checked_with_samples(run_ci):
    changed = "--sample-seed=7.0.0 --sample-all-of=tests/test_new.py --sample-all-of=tests/test_old.py"
    always = "--sample-all-of=tests/test_docs.py --sample-all-of=tests/stored_data"
    run = run_ci(FAILING=f"*tests.lanes * {changed} --sample-one-in=3 *")
    lanes = ["macos-like", "musl-like+conda-like", "oldkernel", "hardened", "elsewhere"]
    assert run.problems[1:] == [f"FAILED: lane {lane} (exit 1)" for lane in lanes]
    assert run.gates[-2] == (
        f"slow tests: , , , 1, slow and not heavy and not soak and not system_flux, tests {changed} {always}"
    )
    assert [gate.removeprefix("README on ") for gate in run.gates if gate.startswith("README")] == [
        "3.14: an instance",
        "3.14: the version",
        "3.15: an instance",
        "3.15: the version",
        "3.15: the bindings",
        "3.15: the tests",
        "3.15: no skips for the bindings",
    ]


@pytest.mark.slow
def test_a_change_fails_if_its_changed_tests_are_unknown(run_ci):
    run = run_ci("slow-sample", FAILING="*.changed_tests*")
    assert (run.code, run.problems[-1]) == (1, "FAILED: choose the sample (exit 1)")


@pytest.mark.slow
def test_github_runs_all_steps_that_need_no_flux_in_full(run_ci):
    yaml = pytest.importorskip("yaml")
    job = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text(encoding="utf-8"))["jobs"]["without-flux"]
    assert job["steps"][-1]["run"] == "bash .ci/run ${{ matrix.steps }}"
    calls = job["strategy"]["matrix"]["steps"]
    assert {"3.14 slow", "3.15 slow"} <= set(calls)
    left_out = [set(run_ci(*call.split()).problems[-1].removeprefix("not run: the steps").split()) for call in calls]
    assert set.intersection(*left_out) == {"wheel", "system", "older-flux", "endings"}


@pytest.mark.slow
def test_the_summary_names_what_did_not_run(run_ci):
    packages = "not run: the tests that need a missing package of .ci/packages (the installation failed)"
    release = "wheel system older-flux endings"
    run = run_ci(INSTALL_STATUS="1", PYTEST_FLUX_SYSTEM="")
    assert (run.code, run.problems) == (
        0,
        [packages, HARDENED, f"not run: the steps readme-3.14 lanes slow {release}"],
    )
    run = run_ci("3.15", "readme-3.15", "slow", FAILING="mypy*", MISSING="python3.14")
    assert (run.code, run.problems) == (0, [f"not run: the steps lint readme-3.14 lanes {release}"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "variables", "message"),
    [
        ("typo", {}, "unknown step 'typo'"),
        ("release", {"PYTEST_FLUX_SYSTEM": ""}, "the step system needs"),
        ("older-flux", {"PYTEST_FLUX_SYSTEM": "/usr/bin/flux"}, "the step older-flux needs"),
        ("endings", {"PYTEST_FLUX_SYSTEM": "/missing/flux"}, "'/missing/flux' is not"),
        ("release", {"FLUX_VERSION": "0.88.0+pytest-flux"}, "/new-flux' is not"),
    ],
)
def test_a_mistake_is_reported_before_anything_runs(run_ci, step, variables, message):
    run = run_ci(step, **variables)
    assert (run.code, run.gates) == (2, [])
    assert message in run.stderr


def test_the_lanes_name_tests_that_exist():
    paths = (ROOT / "tests/lanes/system_dependent.args").read_text(encoding="utf-8").split()
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_a_tag_is_published_only_after_the_tests():
    yaml = pytest.importorskip("yaml")
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text(encoding="utf-8"))["jobs"]
    assert "tests" in jobs["publish"]["needs"]
    assert "\n  workflow_call:\n" in (ROOT / jobs["tests"]["uses"]).read_text(encoding="utf-8")
