"""``python -m tests.release_check.wheel [FLUX]...``: build the wheel, and run the README's examples from it.

The examples run once as they are, and once with each of these `flux` commands on PATH. Needs build and twine.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

ROOT = Path(__file__).parents[2]


def run(*argv, **options):
    print("$", shlex.join(map(str, argv)), flush=True)
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=600, **options)
    print(done.stdout, end="", flush=True)
    require(done.returncode == 0, f"exit code {done.returncode}")
    return done.stdout


def require(condition, problem):
    if not condition:
        sys.exit(problem)


def build(directory):
    """Return the wheel. It is built from the sdist, so a file that the sdist lacks is noticed."""
    run(sys.executable, "-m", "build", "--outdir", directory, ROOT)
    run(sys.executable, "-m", "twine", "check", "--strict", *directory.iterdir())
    [wheel] = directory.glob("*.whl")
    return wheel


def run_readme(wheel, directory, path):
    directory.mkdir()
    readme = (ROOT / "README.rst").read_text(encoding="utf-8")
    # The README's `python3` must be ours, also if Flux is in /usr/bin.
    environ = {**os.environ, "PATH": f"{directory}/.venv/bin:{Path(sys.executable).parent}:{path}", "PYTHONPATH": ""}

    def shell(command):
        return run("sh", "-c", command, cwd=directory, env=environ)

    [install] = re.findall(r"python3 -m venv .*/pip install \. .*", readme)
    output = shell(install.replace("install . ", f"install {shlex.quote(str(wheel))} "))
    require(len(set(re.findall(r"^local://.*", output, re.MULTILINE))) == 4, "expected four different URIs")

    for command, expected in re.findall(r"^    \$ (.*)\n((?:    .+\n)+)", readme, re.MULTILINE):
        require(shell(command) == textwrap.dedent(expected), f"expected:\n{expected}")

    code = "".join(map(textwrap.dedent, re.findall(r"code-block:: python\n\n((?:    .*\n|\n)+)", readme)))
    (directory / "test_jobs.py").write_text(code, encoding="utf-8")
    count = code.count("def test_")
    require(f"\n{count} passed in " in shell("pytest -q -Werror test_jobs.py"), f"expected {count} tests to pass")


def main(*installations):
    path = os.environ["PATH"]
    with tempfile.TemporaryDirectory(prefix="wheel-") as scratch:
        wheel = build(Path(scratch, "dist"))
        for number, search in enumerate([path, *(f"{os.path.dirname(flux)}:{path}" for flux in installations)]):
            run_readme(wheel, Path(scratch, str(number)), search)


if __name__ == "__main__":
    main(*sys.argv[1:])
