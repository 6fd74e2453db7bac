"""``.ci/run`` reports each gate that fails or cannot run. Every program that it starts is a stub here."""

import os
import re
import shutil
import subprocess
from pathlib import Path
from unittest import mock

import pytest

import pytest_flux
from tests import sampling
from tests.release_check import check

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
"pytest -m readme") echo "$SKIPPED" ;;
flux-start*) printf 'local://%s\n' $URIS ;;
*" tests.lanes gvisor "*) echo "lane gvisor: skipped, no runsc on PATH" ;;
*" tests.lanes elsewhere "*) echo "lane elsewhere: exit code 0" ;;
esac
case $call in $FAILING) exit 1 ;; esac
"""


@pytest.fixture
def run_ci(tmp_path):
    """Run a copy of the script, and return its exit code with the lines about failures and omissions."""
    checkout, stubs = tmp_path / "checkout", tmp_path / "bin"
    (checkout / ".ci").mkdir(parents=True)
    shutil.copy(ROOT / ".ci" / "run", checkout / ".ci")
    (checkout / ".ci" / "install-packages").write_text('exit "$INSTALL_STATUS"\n')
    (checkout / "README.rst").write_text(README)
    (checkout / ".python-version").write_text("3.14\n")
    stubs.mkdir()
    for version in ("3.14", "3.15"):
        (stubs / f"python{version}").write_text(STUB)
    (stubs / "git").write_text("#!/bin/sh\nprintf 'README.rst\\0deleted.py\\0'\n")
    for stub in stubs.iterdir():
        stub.chmod(0o755)

    def run(*arguments, **variables):
        environ = {"PATH": f"{stubs}:{os.environ['PATH']}", "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
        environ |= {"FAILING": "", "INSTALL_STATUS": "0", "URIS": "a b c d", **variables}
        argv = ["bash", checkout / ".ci" / "run", *arguments]
        done = subprocess.run(argv, env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
        print(done.stdout, done.stderr)
        assert list(tmp_path.glob("ci-*")) == []
        return done.returncode, [line for line in done.stdout.splitlines() if line.startswith(("FAILED", "not run"))]

    return run


GVISOR = "not run: lane gvisor: skipped, no runsc on PATH"
FLUX = "not run: 0 quick and 0 slow tests that need a real Flux (PYTEST_FLUX_SYSTEM is not set)"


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
        ({"SKIPPED": "   12 flux-python is not installed"}, on_both("no skips for the bindings")),
        ({"WRONG_VERSION": "3.14"}, ["README on 3.15: the version"]),
        ({"FAILING": "*tests.lanes elsewhere *"}, ["lane elsewhere"]),
        ({"FAILING": "pip *hatchling"}, ["install all extras"]),
        ({"FAILING": "mypy*"}, ["types"]),
        ({"FAILING": "*older_python*"}, ["types for older Pythons"]),
        ({"FAILING": "pytest *slow and not heavy and not soak"}, ["slow tests"]),
    ],
)
def test_a_failure_fails_the_run(run_ci, variables, gates):
    assert run_ci(**variables) == (1, [GVISOR, FLUX, *(f"FAILED: {gate} (exit 1)" for gate in gates)])


@pytest.mark.slow
def test_the_summary_names_what_did_not_run(run_ci):
    packages = "not run: the tests that need a missing package of .ci/packages (the installation failed)"
    others = "not run: the lanes, the other Python, the linters and the site (.ci/run 3.15)"
    assert run_ci(INSTALL_STATUS="1") == (0, [packages, GVISOR, FLUX])
    assert run_ci("3.15", FAILING="mypy*", MISSING="python3.14") == (0, [others, FLUX])


def test_a_tag_is_published_only_after_the_tests():
    yaml = pytest.importorskip("yaml")
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text(encoding="utf-8"))["jobs"]
    assert "tests" in jobs["publish"]["needs"]
    assert "\n  workflow_call:\n" in (ROOT / jobs["tests"]["uses"]).read_text(encoding="utf-8")


def test_the_release_check_runs_the_named_steps_and_reports_all_failures(monkeypatch, capsys):
    steps = {"raises": lambda _: check.require(False, "one"), "passes": lambda _: [], "fails": lambda _: ["two"]}
    monkeypatch.setattr(check, "STEPS", steps)
    check.main(["passes"])
    assert capsys.readouterr().out.endswith("steps passed: passes\n")
    with pytest.raises(SystemExit, match="raises: one\nfails: two"):
        check.main([])
    assert re.findall(r"^ +\d+ s  (\w+)$", capsys.readouterr().out, re.MULTILINE) == [*steps, "total"]
    with pytest.raises(SystemExit):
        check.main(["typo"])
    assert "unknown step 'typo'" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("git"), reason="needs Git")
def test_the_release_check_finds_changes_to_code_that_kills_or_removes(tmp_path):
    def git(*arguments):
        environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
        argv = ["git", "-c", "user.name=a", "-c", "user.email=a", *arguments]
        subprocess.run(argv, cwd=tmp_path, env=environ, check=True)

    # For each file: its text in the release, and now.
    harmless = {
        "_version.py": ("1", "2"),
        "text.py": ("", "name.removeprefix('a')"),
        "unchanged.py": ("os.kill(pid, 9)", "os.kill(pid, 9)"),
    }
    relevant = {
        "condition.py": ("if ours:" + "\n" * 9 + "os.rmdir(path)", "if True:" + "\n" * 9 + "os.rmdir(path)"),
        "deleted.py": ("shutil.rmtree(path)", None),
        "launcher/timer.py": ("delay = 1", "delay = 2"),
        "lost_call.py": ("process.terminate()", "pass"),
        "named.py": ("is_ours = False", "is_ours = True"),
        "new.py": (None, "os.killpg(group, 9)"),
        "script": ("", 'rm -r "$1"'),
    }
    package, page = tmp_path / "pytest_flux", tmp_path / "docs/architecture/ownership.rst"
    (package / "launcher").mkdir(parents=True)
    page.parent.mkdir(parents=True)
    page.write_text("``named.py:is_ours`` decides.")
    for name, (old, _) in (harmless | relevant).items():
        if old is not None:
            (package / name).write_text(old)
    git("init")
    git("add", ".")
    git("commit", "-m", "Release")
    with pytest.raises(check.StepFailed, match="not an earlier release"):
        check.changed_cleanup_code("HEAD", tmp_path)
    for name, (_, new) in (harmless | relevant).items():
        if new is None:
            (package / name).unlink()
        else:
            (package / name).write_text(new)
    assert check.changed_cleanup_code("HEAD", tmp_path) == [f"pytest_flux/{name}" for name in relevant]


@pytest.mark.parametrize(
    ("changed", "seed", "rows"),
    [([], pytest_flux.__version__, "a sample of the rows"), (["pytest_flux/killer.py"], "", "all rows")],
)
def test_real_endings_are_sampled_unless_such_code_has_changed(monkeypatch, capsys, changed, seed, rows):
    for name in check.SEEDS:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(check, "last_release", lambda: "abc")
    monkeypatch.setattr(check, "changed_cleanup_code", lambda _: changed)
    monkeypatch.setattr(check, "find_installations", lambda: {"/bin/flux": check.FOLLOWED})
    with mock.patch.object(check, "subprocess", **{"run.return_value.returncode": 0}) as fake:
        check.main(["endings"])
    embedded, real = (call.kwargs["env"] for call in fake.run.call_args_list)
    assert embedded["ENDINGS_SEED"] == real["ENDINGS_SEED"] == pytest_flux.__version__
    assert real[sampling.VARIABLE] == seed
    output = capsys.readouterr().out
    assert f"since abc: {' '.join(changed) or 'none'}\non a real Flux, the step endings runs {rows}\n" in output


def test_a_sample_depends_only_on_its_seed(monkeypatch):
    def sample(seed):
        monkeypatch.setenv(sampling.VARIABLE, seed)
        return sampling.sample(list(range(100)), one_in=5)

    assert sample("1.0") == sample("1.0") != sample("1.1")
    assert (len(sample("1.0")), len(sample(""))) == (20, 100)
