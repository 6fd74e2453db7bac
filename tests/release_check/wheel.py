"""Check a release, for ``tox -e release``: build it, and run the README and the tests.

``tox -e release -- STEP...`` runs only some steps.
PYTEST_FLUX_SYSTEM may name several `flux` commands here, separated by colons.
"""

import argparse
import functools
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

import pytest_flux
from pytest_flux.protocol.release import FOLLOWED, parse_release
from tests import sampling
from tests.release_check.versions import last_release

ROOT = Path(__file__).parents[2]
VARIABLE = "PYTEST_FLUX_SYSTEM"
SEEDS = (sampling.VARIABLE, "ENDINGS_SEED")
# Code that may end a process or remove a file: a call with such a name, the name of a signal, or a shell command.
DESTRUCTIVE = re.compile(
    r"(kill|signal|terminate|end_all|remove(?!prefix|suffix)|rmdir|rmtree|unlink|discard_tree)\w*\("
    r"|\bSIG[A-Z]{3,4}\b|\b(kill|rm) [-$\"]"
)


class StepFailed(Exception):
    pass


def run(*argv, **options):
    print("$", shlex.join(map(str, argv)), flush=True)
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=600, **options)
    print(done.stdout, end="", flush=True)
    require(done.returncode == 0, f"exit code {done.returncode}")
    return done.stdout


def require(condition, problem):
    if not condition:
        raise StepFailed(problem)


def find_installations():
    """The version of each real `flux`. Without one, tests would be skipped, and the check would pass."""
    versions = {}
    for name in (os.environ.get(VARIABLE) or "flux").split(os.pathsep):
        flux = shutil.which(name)
        answer = run(flux, "version") if flux else ""
        is_real = answer.startswith("commands:") and "pytest-flux" not in answer
        require(is_real, f"{name!r} is no real Flux; set {VARIABLE} to the paths of `flux` commands")
        versions[os.path.abspath(flux)] = answer.split()[1]
    return versions


@functools.cache
def build(directory):
    """Return the wheel. It is built from the sdist, so a file that the sdist lacks is noticed."""
    run(sys.executable, "-m", "build", "--outdir", directory, ROOT)
    run(sys.executable, "-m", "twine", "check", "--strict", *directory.iterdir())
    [wheel] = directory.glob("*.whl")
    return wheel


def run_readme(wheel, directory, path):
    directory.mkdir()
    readme = (ROOT / "README.rst").read_text(encoding="utf-8")
    environ = {**os.environ, "PATH": f"{directory}/.venv/bin:{path}", "PYTHONPATH": ""}

    def shell(command):
        return run("sh", "-c", command, cwd=directory, env=environ)

    def run_tests(name, code):
        (directory / name).write_text(code, encoding="utf-8")
        count = code.count("def test_")
        require(f"\n{count} passed in " in shell(f"pytest -q -Werror {name}"), f"expected {count} tests to pass")

    [install] = re.findall(r"python3 -m venv .*/pip install \. .*", readme)
    output = shell(install.replace("install . ", f"install {shlex.quote(str(wheel))} "))
    require(len(set(re.findall(r"^local://.*", output, re.MULTILINE))) == 4, "expected four different URIs")

    for command, expected in re.findall(r"^    \$ (.*)\n((?:    .+\n)+)", readme, re.MULTILINE):
        require(shell(command) == textwrap.dedent(expected), f"expected:\n{expected}")

    examples = re.findall(r"code-block:: python\n\n((?:    .*\n|\n)+)", readme)
    run_tests("test_jobs.py", "".join(map(textwrap.dedent, examples)))


def run_tox(name, *arguments, flux="", sampled=True):
    argv = [sys.executable, "-m", "tox", "run", "--skip-missing-interpreters=false", "-e", name]
    # A bare `--` would replace the default arguments by none.
    argv += ["--", *arguments] if arguments else []
    environ = {**dict.fromkeys(SEEDS, pytest_flux.__version__), **os.environ, VARIABLE: flux}
    if not sampled:
        environ[sampling.VARIABLE] = ""
    if subprocess.run(argv, cwd=ROOT, env=environ).returncode:
        yield f"`{shlex.join(argv[2:])}` failed" + (f" with {flux}" if flux else "")


def is_current(version):
    return parse_release(version) >= parse_release(FOLLOWED)


def check_readme(scratch):
    path = os.environ["PATH"]
    # The first run already uses the Flux that is on PATH.
    others = [flux for flux in find_installations() if flux != shutil.which("flux")]
    for number, search in enumerate([path, *(f"{os.path.dirname(flux)}:{path}" for flux in others)]):
        run_readme(build(scratch / "dist"), scratch / str(number), search)
    return []


def run_system_tests(_scratch):
    for flux, version in find_installations().items():
        if is_current(version):
            yield from run_tox("system", flux=flux)
        else:
            yield from run_tox("system", "-m", "system_flux and not slow", flux=flux)
            yield from run_tox("system", "tests/plugin/test_examples.py", flux=flux)


def changed_cleanup_code(release, root=ROOT):
    """The package's files that have changed since a release, and that may end processes or remove directories.

    The launcher and the files that ownership.rst names always count, because they also decide when to do so, and
    to whom. DESTRUCTIVE finds other code, so a page that is out of date hides no new call.
    """

    def git(*arguments):
        return subprocess.check_output(["git", *arguments], cwd=root, text=True, errors="replace")

    changed = git("diff", "--name-only", "--no-renames", release, "--", "pytest_flux").splitlines()
    # In a shallow clone, the last release appears to be the latest commit.
    require("pytest_flux/_version.py" in changed, f"{release} is not an earlier release; fetch Git's whole history")
    untracked = git("ls-files", "--others", "--exclude-standard", "pytest_flux").splitlines()
    page = (root / "docs/architecture/ownership.rst").read_text(encoding="utf-8")
    named = {f"pytest_flux/{path}" for path in re.findall(r"``([\w/]+\.py)", page)}
    found = []
    for path in sorted(changed + untracked):
        # The diff adds the lines that were deleted.
        text = git("diff", release, "--", path)
        if (root / path).exists():
            text += (root / path).read_text(encoding="utf-8", errors="replace")
        if path.startswith("pytest_flux/launcher/") or path in named or DESTRUCTIVE.search(text):
            found.append(path)
    return found


def run_endings(_scratch):
    release = last_release()
    changed = changed_cleanup_code(release)
    print(f"code that ends processes or removes directories, changed since {release:.8}:", *changed or ["none"])
    sampled = not changed and os.environ.get(sampling.VARIABLE) != ""
    print(f"on a real Flux, the step endings runs {'a sample of the rows' if sampled else 'all rows'}", flush=True)
    yield from run_tox("system", "-m", "soak and not system_flux", "tests/endings")
    for flux, version in find_installations().items():
        if is_current(version):
            yield from run_tox("system", "-m", "soak and system_flux", "tests/endings", flux=flux, sampled=sampled)


STEPS = {
    "readme": check_readme,
    "system": run_system_tests,
    "endings": run_endings,
    "heavy": lambda _: run_tox("heavy"),
    "elsewhere": lambda _: run_tox("elsewhere"),
}
"""Each takes a scratch directory and returns its problems, so that one run reports all failures."""


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="tox -e release --", description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"{', '.join(STEPS)} (default: all)")
    names = list(dict.fromkeys(parser.parse_args(arguments).steps or STEPS))
    if unknown := [name for name in names if name not in STEPS]:
        parser.error(f"unknown step {unknown[0]!r}; valid steps: {', '.join(STEPS)}")
    if seed := os.environ.get(sampling.VARIABLE, pytest_flux.__version__):
        print(f"on a real Flux, the combinations and the corpus are sampled ({sampling.VARIABLE}={seed})", flush=True)
    problems, seconds = [], {}
    with tempfile.TemporaryDirectory(prefix="release-") as scratch:
        for name in names:
            started = time.monotonic()
            try:
                found = list(STEPS[name](Path(scratch)))
            except StepFailed as error:
                found = [str(error)]
            seconds[name] = time.monotonic() - started
            print(f"=== {name}: {'; '.join(found) or 'passed'} ({seconds[name]:.0f} s)", flush=True)
            problems += [f"{name}: {problem}" for problem in found]
    for name, duration in [*seconds.items(), ("total", sum(seconds.values()))]:
        print(f"{duration:5.0f} s  {name}", flush=True)
    if problems:
        sys.exit("\n".join(["release check failed:", *problems]))
    print("release check passed" if len(names) == len(STEPS) else f"steps passed: {', '.join(names)}")


if __name__ == "__main__":
    main()
