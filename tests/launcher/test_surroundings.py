"""Embedded instances that are started in surroundings as users have them at their worst."""

from __future__ import annotations

import os
import resource
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.environment.shebang import shebang

ROOT = os.path.dirname(os.path.dirname(pytest_flux.__file__))
START = "import sys; sys.path.insert(0, {!r}); from pytest_flux.launcher.flux_start import main; sys.exit(main())"
PROGRAM = "flux getattr size && flux exec -r all flux getattr rank | sort"
EXPECTED = "2\n0\n1\n"
STDLIB = ("json", "os", "re", "selectors", "signal", "socket", "typing")


@pytest.fixture
def place() -> Iterator[Path]:
    """An empty directory with a short path. Nothing may be left in it."""
    with tempfile.TemporaryDirectory(prefix="sur-", dir="/tmp") as path:
        yield Path(path)


def run(
    *options: str,
    program: str = PROGRAM,
    cwd: Path | None = None,
    environ: dict[str, str] | None = None,
    before: Callable[[], object] | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run an instance of two brokers; ``environ`` is all that there is, with PATH."""
    return subprocess.run(
        [sys.executable, "-I", "-c", START.format(ROOT), "--broker=embedded", "-s2", *options, "sh", "-c", program],
        cwd=cwd,
        env={"PATH": os.defpath, **(environ or {})},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        preexec_fn=before,
    )


@pytest.mark.parametrize(
    "name",
    ["it's $HOME", ".", *(pytest.param(name, marks=pytest.mark.slow) for name in ("with a blank", "ünï", "x" * 200))],
)
def test_places_for_temporary_files(place: Path, name: str) -> None:
    (place / name).mkdir(exist_ok=True)
    # A relative one must do for programs that go elsewhere.
    done = run(program=f"cd /; {PROGRAM}", cwd=place, environ={"TMPDIR": name, "LC_ALL": "C"})
    assert (done.stdout, done.stderr) == (EXPECTED, "")
    assert os.listdir(place / name) in ([], ["."])


@pytest.mark.slow
def test_batch_jobs_below_a_place_with_a_blank(place: Path) -> None:
    """``flux batch`` works if ``TMPDIR``, where the job script is stored, contains a space."""
    (place / "with a blank").mkdir()
    program = (
        "flux batch -n1 --output=out --wrap flux getattr size >id && flux job attach $(cat id) 2>/dev/null; cat out"
    )
    # Without SHLVL, a bash whose input is a socket assumes rshd and reads ~/.bashrc, as it does on flux-core.
    done = run(program=program, cwd=place, environ={"TMPDIR": str(place / "with a blank"), "SHLVL": "1"})
    assert (done.stdout, done.stderr) == ("1\n", "")


@pytest.mark.slow
@pytest.mark.parametrize("mask", [0, 0o077])
def test_umasks(mask: int) -> None:
    done = run(before=partial(os.umask, mask))
    assert (done.stdout, done.stderr) == (EXPECTED, "")


@pytest.mark.slow
def test_modules_in_the_current_directory_are_not_imported(place: Path) -> None:
    for name in STDLIB:
        (place / f"{name}.py").write_text("raise SystemExit('trapped')")
    done = run(cwd=place)
    assert (done.stdout, done.stderr) == (EXPECTED, "")


@pytest.mark.slow
def test_modules_on_pythonpath_are_for_jobs(place: Path) -> None:
    """Modules on ``PYTHONPATH`` or in the cwd that shadow the standard library affect jobs, but not Flux itself."""
    for name in ("resource", "signal", "json", "socket", "subprocess"):
        (place / f"{name}.py").write_text(f"print('the {name} of the user')")
    program = 'flux run "$0" -c "import resource"; flux exec -r1 "$0" -c "import json"; flux run true'
    command = (sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", "-s2", "sh", "-c")
    done = subprocess.run(
        [*command, program, sys.executable],
        cwd=place,
        env={"PATH": os.defpath, "PYTHONPATH": f"{place}:{ROOT}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert (done.stdout, done.stderr) == ("the resource of the user\nthe json of the user\n", "")


def test_current_directory_that_goes_away(place: Path) -> None:
    (place / "gone").mkdir()
    done = run(program=f"rmdir {place}/gone; flux getattr size", cwd=place / "gone")
    errors = done.stderr.splitlines()
    if shebang(sys.executable, "-S") is None:
        # Only a shell can start a Python with this path, and any shell complains about the directory.
        errors = [line for line in errors if "getcwd" not in line]
    assert (done.stdout, errors) == ("2\n", [])


@pytest.mark.slow
@pytest.mark.parametrize("closed", [(0,), (1,), (2,), (0, 1, 2)])
def test_closed_standard_streams(place: Path, closed: tuple[int, ...]) -> None:
    def close() -> None:
        for descriptor in closed:
            os.close(descriptor)

    done = run(program=f"({PROGRAM}) > {place}/out 2> {place}/err", before=close)
    assert done.returncode == 0
    assert ((place / "out").read_text(), (place / "err").read_text()) == (EXPECTED, "")


@pytest.mark.slow
def test_few_open_files() -> None:
    done = run(before=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64)))
    assert (done.stdout, done.stderr) == (EXPECTED, "")


@pytest.mark.slow
def test_flux_start_works_inside_another_instance() -> None:
    inner = shlex.join([sys.executable, "-I", "-c", START.format(ROOT), "-s2", "sh", "-c", PROGRAM])
    done = run(program=f"FLUX_URI=local:///nowhere {inner}")
    assert (done.stdout, done.stderr) == (EXPECTED, "")


@pytest.mark.slow
def test_reader_that_leaves() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    done = run(program="yes", before=partial(os.dup2, writer, 1))
    os.close(writer)
    assert done.returncode == 141
    assert "(rc=141)" in done.stderr
