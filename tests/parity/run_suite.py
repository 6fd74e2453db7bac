"""Run tests of flux-core's own suite with our `flux` and embedded brokers.

``python tests/parity/run_suite.py TREE FILE...``. TREE is a source tree of flux-core, which need not be built. FILE
is a name like ``t2246-queue-virtual.t`` or ``python/t0020-idset.py``. The tests import the tree's own package `flux`,
on top of our replacement for its C modules. The titles of failed tests are printed, and what they wrote is kept. A
file that runs no test counts as a failure. Tests that need programs or modules in C fail, unless FLUX_BUILD_DIR names
a tree that is built.
"""

from __future__ import annotations

import argparse
import re
import shlex
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import pytest_flux

_RESULT = re.compile(r"^(ok|not ok) \d+ (?:- )?(.*)", re.MULTILINE)


def prepare(instance: pytest_flux.FluxInstance, tree: Path, scratch: Path) -> dict[str, str]:
    """Make ``scratch`` look like a build directory with our `flux`. Return the environment for the suite."""
    flux = Path(instance.run(["which", "flux"], check=True).stdout.strip())
    # The suite takes `flux` from FLUX_TEST_INSTALLED_PATH, but asks that of the build directory for PYTHONPATH.
    (scratch / "src/cmd").mkdir(parents=True)
    (scratch / "src/cmd/flux").symlink_to(flux)
    # A copy, because the C modules of a built tree would lie beside the original.
    shutil.copytree(tree / "src/bindings/python/flux", scratch / "python/flux")
    return {
        "FLUX_BUILD_DIR": str(scratch),
        **instance.env,
        "FLUX_TEST_INSTALLED_PATH": str(flux.parent),
        "FLUX_PYTHONPATH_PREPEND": f"{scratch}/python:{tree}/t/python/tap",
    }


def run_file(
    instance: pytest_flux.FluxInstance, path: Path, environ: dict[str, str], scratch: Path, timeout: float
) -> bool:
    """Run a file, and print how many of its tests passed. Return whether all did."""
    if path.suffix == ".py":
        # These tests start the `flux` of ``$builddir/../src/cmd``.
        command = ["env", f"builddir={scratch}/t", f"srcdir={path.parents[1]}", "flux", "python", str(path)]
    else:
        command = [f"./{path.name}", "--verbose", f"--root={scratch}"]
    log = scratch / f"{path.name}.log"
    line = f"timeout {timeout:g} {shlex.join(command)} >{shlex.quote(str(log))} 2>&1 </dev/null"
    done = instance.run(["sh", "-c", line], cwd=scratch if path.suffix == ".py" else path.parent, env=environ)
    passed, lines = summarize(log.read_text(errors="replace"), environ["FLUX_BUILD_DIR"])
    print(f"{path.name}: {passed} ok, exit code {done.returncode}: {log}", *lines, sep="\n  ", flush=True)
    return not lines and done.returncode == 0


def summarize(log: str, build: str) -> tuple[int, list[str]]:
    """Return the number of tests that have passed, and a line for each problem. Skipped tests are neither."""
    passed = sum(verdict == "ok" and "# skip" not in title.lower() for verdict, title in _RESULT.findall(log))
    failed = [f"failed: {title}" for title in failures(log, build)]
    if not passed and not failed:
        return 0, ["no test has run; the end of the log:", *log.splitlines()[-5:]]
    return passed, failed


def failures(log: str, build: str) -> Iterator[str]:
    """The titles of failed tests. Those that looked for a program in the directory ``build`` say so."""
    begin = 0
    for result in _RESULT.finditer(log):
        verdict, title = result.groups()
        if verdict == "not ok" and "# TODO" not in title:
            is_missing = re.search(rf"{re.escape(build)}/\S+: not found", log[begin : result.start()])
            yield f"{title} (needs a program in C)" if is_missing else title
        begin = result.end()


def main() -> int:
    """Run the files that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tree", type=Path)
    parser.add_argument("files", nargs="+")
    parser.add_argument("--timeout", type=float, default=600, help="seconds for each file (600)")
    options = parser.parse_args()
    scratch = Path(tempfile.mkdtemp(prefix="suite-"))
    with pytest_flux.start(broker="embedded") as instance:
        tree = options.tree.resolve()
        environ = prepare(instance, tree, scratch)
        passed = [run_file(instance, tree / "t" / name, environ, scratch, options.timeout) for name in options.files]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
