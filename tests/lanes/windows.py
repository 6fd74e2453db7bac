"""The lane ``windows``: install the package into a real Windows Python under Wine, and run a user's tests there.

Python comes from conda-forge, by micromamba, and the wheels from the package index. If WINDOWS_DOWNLOADS names a
directory, both are kept there as ``python`` and ``wheels``, and later runs need no network.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path
from xml.etree import ElementTree

from tests.lanes.support import ROOT, find

# Python 3.12 needs functions that Wine 8 lacks.
PYTHON = "3.11"
EXTRAS = "bindings,clock,faults,lz4,words"
# pip evaluates markers for this machine, so name the packages that only Windows needs.
ONLY_ON_WINDOWS = ["colorama", "tzdata"]
PACKAGES = "filelock hatchling hypothesis parsedatetime pip ply psutil pytest pytest-xdist pyyaml time-machine"
SUITE = Path(__file__).with_name("windows_suite.py")

# Python under Wine rejects a Unix file as its output, and Wine's services would keep a pipe open. So a Windows
# process opens the file. It also starts Wine's desktop, which would keep pip's pipe open if a child of pip did that.
REDIRECT = """
import ctypes, os, subprocess, sys
ctypes.windll.user32.GetDesktopWindow()
_, log, program, *arguments = sys.argv
with open(log, "wb") as file:
    sys.exit(subprocess.call([os.path.abspath(program), *arguments], stdout=file, stderr=file))
"""


def misjudged(junit: Path) -> list[str]:
    """The tests in a JUnit report with a wrong outcome. Those of the starter and ``test_flux_*`` must skip."""
    cases = list(ElementTree.parse(junit).iter("testcase"))
    wrong = []
    for case in cases:
        needs_flux = case.get("classname") == "test_tool" or case.get("name").startswith("test_flux_")
        if [child.tag for child in case] != (["skipped"] if needs_flux else []):
            wrong.append(case.get("name"))
    return wrong if cases else ["no tests ran"]


def download(place: Path) -> None:
    if not (place / "python").exists():
        create = [find("micromamba"), "create", "--quiet", "--yes", "--platform=win-64", "--channel=conda-forge"]
        subprocess.run([*create, "--prefix", place / "python", f"python={PYTHON}"], check=True)
    if not (place / "wheels").exists():
        pip, wheels = [sys.executable, "-m", "pip", "--quiet"], place / "incomplete"
        target = ["--platform=win_amd64", f"--python-version={PYTHON}", "--only-binary=:all:"]
        subprocess.run([*pip, "download", *target, "-d", wheels, *PACKAGES.split(), *ONLY_ON_WINDOWS], check=True)
        # This is pure Python, but may be published only as an sdist.
        subprocess.run([*pip, "wheel", "--use-pep517", "--no-deps", "-w", wheels, "mnemonicode"], check=True)
        wheels.rename(place / "wheels")


class Windows:
    """A Wine prefix of its own in ``directory``."""

    def __init__(self, directory: Path, downloads: Path) -> None:
        self.directory, self.python, self.wheels = directory, downloads / "python/python.exe", downloads / "wheels"
        self.environ = {
            "HOME": str(directory),
            "LANG": "C.UTF-8",
            "PATH": os.environ["PATH"],
            "TMPDIR": str(directory),
            "WINEDEBUG": "-all",
            # Wine would offer to download Mono and Gecko, and create menu entries.
            "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe=",
            "WINEPREFIX": str(directory / "prefix"),
        }

    def __enter__(self) -> Windows:
        (self.directory / "prefix").mkdir()
        # Without a persistent server, Wine boots again for each command.
        subprocess.run([find("wineserver"), "--persistent"], env=self.environ, check=True)
        return self

    def __exit__(self, *_: object) -> None:
        for option in ("--kill", "--wait"):
            subprocess.run(["wineserver", option], env=self.environ)

    def wine(self, *argv: object, cwd: Path | None = None, **variables: str) -> int:
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.DEVNULL)
        options = {"cwd": cwd or self.directory, "env": self.environ | variables, "timeout": 900}
        return subprocess.run(["wine", *map(str, argv)], **streams, **options).returncode

    def run(self, *argv: object, cwd: Path | None = None, status: int = 0, **variables: str) -> str:
        """Run a Windows program, check its exit code, and return its output."""
        log = self.directory / "output"
        log.write_bytes(b"")
        code = self.wine(self.python, "-c", REDIRECT, log, *argv, cwd=cwd, **variables)
        output = log.read_text(encoding="utf-8", errors="replace")
        assert code == status, f"{argv}: exit code {code}\n{output}"
        return output

    def install(self, name: str, source: Path) -> Path:
        """Install ``source`` with its extras into a new environment, and return the directory of its programs."""
        venv = self.directory / name
        self.run(self.python, "-m", "venv", "--without-pip", venv)
        # Unpacking is much faster than pip under Wine. pip still checks that the requirements are complete.
        for wheel in self.wheels.glob("*.whl"):
            with zipfile.ZipFile(wheel) as archive:
                archive.extractall(venv / "Lib/site-packages")
        pip = [venv / "Scripts/python.exe", "-m", "pip", "install", "--no-index", "--no-cache-dir", "--no-compile"]
        self.run(*pip, f"--find-links=Z:{self.wheels}", f"Z:{source}[{EXTRAS}]")
        return venv / "Scripts"

    def check(self, programs: Path, project: Path, *options: str, **variables: str) -> str:
        """Check `flux-start` and the tests of ``project``. Return pytest's summary."""
        assert self.run(programs / "flux-start.exe", "--version").startswith("flux-start ")
        assert "Flux needs Linux" in self.run(programs / "flux-start.exe", "-s2", "hostname", status=1)
        pytest = [programs / "python.exe", "-m", "pytest", "-Werror", "--junit-xml=report.xml", *options]
        output = self.run(*pytest, "test_tool.py", "test_suite.py", cwd=project, **variables)
        assert misjudged(project / "report.xml") == [], output
        return output.splitlines()[-1].strip("= ")


def windows(directory: Path) -> None:
    """Run the lane. Raises AssertionError if a check fails."""
    # This needs the test dependencies, which the other lanes do not import.
    from tests.plugin.examples import write_starter

    downloads = Path(os.environ.get("WINDOWS_DOWNLOADS") or directory).resolve()
    download(downloads)
    source, project = directory / "source", directory / "project"
    shutil.copytree(ROOT, source, ignore=shutil.ignore_patterns(".*", "__pycache__", "dist", "tests"))
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-d", directory / "dist"], cwd=source, check=True)
    [sdist], [wheel] = directory.glob("dist/*.tar.gz"), directory.glob("dist/*.whl")
    project.mkdir()
    write_starter(project)
    shutil.copy(SUITE, project / "test_suite.py")

    with Windows(directory, downloads) as machine:
        assert machine.wine("winecfg", "-v", "win10") == 0, "Wine cannot create its prefix"
        for name, package, options, variables in (
            ("directory", source, [], {}),
            ("sdist", sdist, [], {"PMI_RANK": "0", "PMI_SIZE": "1"}),
            ("wheel", wheel, ["-n2"], {}),
        ):
            programs = machine.install(f"from-{name}", package)
            [metadata] = programs.parent.glob("Lib/site-packages/pytest_flux-*.dist-info/WHEEL")
            assert ("-win_amd64" in metadata.read_text(encoding="utf-8")) == (package != wheel)
            print(f"installed from the {name}: {machine.check(programs, project, *options, **variables)}", flush=True)
