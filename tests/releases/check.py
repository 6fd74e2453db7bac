"""Check the files of a release, for ``tox -e release``: build them, and run the README's examples from the wheel."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

ROOT = Path(__file__).parents[2]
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


def require_real_flux():
    """Without one, the tests that need it would be skipped, and the check would pass."""
    flux = shutil.which(os.environ.get("PYTEST_FLUX_SYSTEM") or "flux")
    is_real = flux is not None and "pytest-flux" not in run(flux, "version")
    require(is_real, "no real Flux; set PYTEST_FLUX_SYSTEM to the path of its `flux` command")


def build(directory):
    """Return the wheel. It is built from the sdist, so a file that the sdist lacks is noticed."""
    run(sys.executable, "-m", "build", "--outdir", directory, ROOT)
    run(sys.executable, "-m", "twine", "check", "--strict", *directory.iterdir())
    [wheel] = directory.glob("*.whl")
    return wheel


def run_readme(wheel, directory):
    readme = (ROOT / "README.rst").read_text(encoding="utf-8")
    environ = {**os.environ, "PATH": f"{directory}/.venv/bin:{os.environ['PATH']}", "PYTHONPATH": ""}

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


if __name__ == "__main__":
    require_real_flux()
    with tempfile.TemporaryDirectory(prefix="release-") as outside:
        run_readme(build(Path(outside, "dist")), Path(outside))
