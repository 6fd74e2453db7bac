"""``python -m tests.lanes LANE [ARGUMENT OF PYTEST]...``: run the tests as on a system that is not this one.

elsewhere   another time zone, locale, shell and terminal, long paths with spaces, one busy core, and more
gvisor      the sandbox of cloud services, by Debian's runsc, as root; slow, so give it a few files at a time
hardened    /tmp with noexec, /proc with hidepid=2 and subset=pid, no file locks, and no sockets in the checkout
NAME        this Python without what ``NAME.txt`` lists: oldkernel, macos-like, musl-like, conda-like
NAME+NAME   this Python without what either lists

A lane whose program is not there ends with a sentence and exit code 0.
"""

from __future__ import annotations

import os
import pwd
import site
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.lanes.elsewhere import elsewhere
from tests.lanes.hardened import harden
from tests.lanes.support import ROOT, SYSTEM_PATH, Missing, as_nobody, find, pythons

HERE = Path(__file__).parent
IMITATED = sorted(path.stem for path in HERE.glob("*.txt"))


def gvisor(_: Path) -> list[str]:
    """Run this Python in gVisor. It sees our files; what it writes is gone afterwards."""
    program = find("runsc")
    if os.geteuid() != 0:
        raise Missing("runsc needs root")
    sandbox = [program, "--platform=ptrace", "--network=none", "--ignore-cgroups", "do", "-cwd", str(ROOT)]
    # Process 1 gets all orphans there. A shell collects them. pytest would not, and thousands of zombies slow it.
    init = ["/bin/sh", "-c", '"$@"; exit $?', "sh"]
    return [*sandbox, *init, "/usr/bin/env", "-i", "HOME=/root", f"PATH={os.environ['PATH']}", sys.executable]


def hardened(directory: Path) -> list[str]:
    """Run as an ordinary user on a locked-down machine."""
    return harden(directory, _as_ordinary_user(directory))


def imitate(lane: str, directory: Path) -> list[str]:
    """Make an environment with the packages of this one, whose processes all lack what the system lacks."""
    calls = "; ".join(f"lacks.take_away({name!r})" for name in lane.split("+"))
    startup = f"import sys; sys.path.insert(0, {str(HERE)!r}); import lacks; {calls}; del sys.path[0]"
    return [_share_packages(sys.executable, directory / lane, startup)]


def _as_ordinary_user(directory: Path) -> list[str]:
    """Run as an ordinary user, with an empty home directory."""
    if os.geteuid() != 0:
        return [sys.executable]
    nobody, home = pwd.getpwnam("nobody"), directory / "home"
    directory.chmod(0o755)
    home.mkdir(exist_ok=True)
    os.chown(home, nobody.pw_uid, nobody.pw_gid)
    become = [*as_nobody(), "env", "-i", f"HOME={home}", f"TMPDIR={home}", "LANG=C.UTF-8", f"PATH={SYSTEM_PATH}"]
    # This user cannot write to the checkout, and Hypothesis would warn about that.
    become.append(f"HYPOTHESIS_STORAGE_DIRECTORY={home}/hypothesis")
    for number, python in enumerate(pythons()):
        command = [*become, _share_packages(python, directory / f"venv{number}")]
        if subprocess.run([*command, "-c", "import pytest, tests"], cwd=ROOT, capture_output=True).returncode == 0:
            return command
    raise Missing(f"the user nobody cannot import pytest and {ROOT}/tests with {' or '.join(pythons())}")


def _share_packages(python: str, place: Path, *startup: str) -> str:
    """Create an environment with the packages of this one, and return its Python, which first runs ``startup``."""
    subprocess.run([python, "-m", "venv", "--without-pip", place], check=True)
    (packages,) = place.glob("lib/python*/site-packages")
    lines = [*startup, *(f"import site; site.addsitedir({shared!r})" for shared in site.getsitepackages())]
    (packages / "lane.pth").write_text("\n".join(lines) + "\n")
    # Tests look for these beside their Python.
    for name in ("flux-start", "pytest"):
        original, script = Path(sys.executable).with_name(name), place / "bin" / name
        if original.exists():
            script.write_text(f"#!{place}/bin/python\n{original.read_text()}")
            script.chmod(0o755)
    return f"{place}/bin/python"


def main(lane: str, *arguments: str) -> int:
    """Run pytest in a lane, and print its result."""
    makers = {"elsewhere": elsewhere, "gvisor": gvisor, "hardened": hardened}
    if lane not in makers and not set(lane.split("+")) <= set(IMITATED):
        sys.exit(f"{lane}: no such lane; there are {', '.join([*makers, *IMITATED])}")
    if lane == "elsewhere":
        arguments = ("-p", elsewhere.__module__, *arguments)
    with tempfile.TemporaryDirectory(prefix="lane-") as directory:
        if lane == "hardened":
            # Many of our tests write programs to tmp_path. A later --basetemp overrides this one.
            Path(directory, "home").mkdir()
            arguments = (f"--basetemp={directory}/home/tests", *arguments)
        try:
            python = makers[lane](Path(directory)) if lane in makers else imitate(lane, Path(directory))
        except Missing as missing:
            print(f"lane {lane}: skipped, {missing}")
            return 0
        code = subprocess.run([*python, "-m", "pytest", "-p", "no:cacheprovider", *arguments], cwd=ROOT).returncode
    if lane == "gvisor":
        # runsc gives it away to the user that the sandbox runs as.
        os.chown("/dev/null", 0, 0)
    print(f"lane {lane}: exit code {code}")
    return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
