"""Check a release, for ``tox -e release``: build it, compare it with the last one, and run the README and the tests.

PYTEST_FLUX_SYSTEM may name several `flux` commands here, separated by colons.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

from pytest_flux.protocol.release import FOLLOWED, parse_release
from tests.releases.comparison.installing import last_release

ROOT = Path(__file__).parents[2]
VARIABLE = "PYTEST_FLUX_SYSTEM"
# The README's second example is an excerpt from a module with these imports.
IMPORTS = "from datetime import timedelta\nimport pytest\nimport tool\n"


def run(*argv, **options):
    print("$", shlex.join(map(str, argv)), flush=True)
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=600, **options)
    print(done.stdout, end="", flush=True)
    require(done.returncode == 0, f"exit code {done.returncode}")
    return done.stdout


def require(condition, problem):
    if not condition:
        sys.exit(f"release check failed: {problem}")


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

    first, second = map(textwrap.dedent, re.findall(r"code-block:: python\n\n((?:    .*\n|\n)+)", readme))
    run_tests("test_jobs.py", first)
    shell(f"pip install --quiet {shlex.quote(f'{wheel}[clock]')}")
    for name in ("site.toml", "tool.py"):
        shutil.copy(ROOT / "examples" / "workflow" / name, directory)
    run_tests("test_tool.py", IMPORTS + second)


def compare_with_last_release(wheel, installations):
    """Yield the problem, if there is one. So do the other long steps, so that one run reports all failures."""
    argv = [sys.executable, "-m", "tests.releases.comparison", last_release(), wheel]
    done = subprocess.run([*argv, *(f"--flux={flux}" for flux in installations)], cwd=ROOT)
    if done.returncode:
        yield "tests that pass with the last release would break"


def run_tox(name, flux, *arguments):
    argv = [sys.executable, "-m", "tox", "run", "--skip-missing-interpreters=false", "-e", name]
    # A bare `--` would replace the default arguments by none.
    argv += ["--", *arguments] if arguments else []
    done = subprocess.run(argv, cwd=ROOT, env={**os.environ, VARIABLE: flux})
    if done.returncode:
        yield f"`{shlex.join(argv[2:])}` failed with {flux}"


def run_system_tests(flux, version):
    if parse_release(version) >= parse_release(FOLLOWED):
        yield from run_tox("system", flux)
        yield from run_tox("system", flux, "-m", "soak and system_flux", "tests/endings")
    else:
        yield from run_tox("system", flux, "-m", "system_flux and not slow")
        yield from run_tox("system", flux, "tests/plugin/test_examples.py")


def main():
    versions, path = find_installations(), os.environ["PATH"]
    with tempfile.TemporaryDirectory(prefix="release-") as outside:
        wheel = build(Path(outside, "dist"))
        for number, search in enumerate([path, *(f"{os.path.dirname(flux)}:{path}" for flux in versions)]):
            run_readme(wheel, Path(outside, str(number)), search)
        problems = list(compare_with_last_release(wheel, versions))
    problems += run_tox("oldest", next(iter(versions)))
    problems += run_tox("system", next(iter(versions)), "-m", "soak and not system_flux", "tests/endings")
    for flux, version in versions.items():
        problems += run_system_tests(flux, version)
    require(not problems, "; ".join(problems))
    print(f"release check passed with flux-core {', '.join(versions.values())}")


if __name__ == "__main__":
    main()
