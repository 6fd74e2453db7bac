"""The lane ``elsewhere``: a machine that differs from a typical CI runner in as many ways as possible.

It resembles a batch job with one core on a large, busy node. The load comes from running two workers on each CPU.
This module is also the pytest plugin that arranges that.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.lanes.support import ROOT, SYSTEM_PATH, Missing, as_nobody, find, pythons

ENVIRON = {
    # West of Greenwich, with half an hour and with daylight saving time.
    "TZ": "America/St_Johns",
    "LANG": "de_DE.UTF-8",
    "LANGUAGE": "de",
    "TERM": "xterm-256color",
    "COLUMNS": "240",
    "LINES": "70",
    "FORCE_COLOR": "1",
    "USER": "firstname.lastname",
    "SLURM_JOB_ID": "12345678",
    "CUDA_VISIBLE_DEVICES": "3",
    "OMP_NUM_THREADS": "1",
    "PYTHONUNBUFFERED": "1",
    "PATH": SYSTEM_PATH,
}

PROCESS = 'umask 077 && ulimit -Sn 1024 && cd "$1" && shift && exec nice -n 1 "$@"'

# This runs in private namespaces, with a scratch directory as its first argument.
NODE = """
cd "$1"
shift
mkdir bin
ln -s bash bin/sh
mount -t overlay -o lowerdir=bin:/bin/ overlay /bin/

echo 0-31 >online
mount --bind online /sys/devices/system/cpu/online
mount -t tmpfs tmpfs /sys/class
mkdir -p /sys/class/kfd/kfd/topology/nodes/1
echo simd_count 4 >/sys/class/kfd/kfd/topology/nodes/1/properties

ip link set lo up
hostname gpu-node-007.cluster.example.org
{ cat /etc/hosts; echo "127.0.0.1 $(hostname) gpu-node-007"; } >hosts
mount --bind hosts /etc/hosts
exec "$@"
"""


def elsewhere(directory: Path) -> list[str]:
    """Install a copy of the checkout in an awkward place, and return the command that runs its Python."""
    home = directory / "home"
    checkout = home / "My Projects" / "Prüfung"
    user = as_nobody() if os.geteuid() == 0 else []
    directory.chmod(0o755)
    environ = {
        **ENVIRON,
        "SHELL": find("zsh"),
        "LOCPATH": _compile_locale(directory / "locales"),
        "HOME": home,
        "PYTEST_XDIST_AUTO_NUM_WORKERS": 2 * len(os.sched_getaffinity(0)),
        "TMPDIR": _long_link(home),
    }
    python = _install(checkout, user)
    # Without this file, an interactive zsh starts by asking questions.
    (home / ".zshrc").touch()
    if user:
        subprocess.run(["chown", "-RhP", "nobody:", home], check=True)
    env = ["env", "-i", *(f"{name}={value}" for name, value in environ.items())]
    return [*_node(directory), *user, *env, "sh", "-c", PROCESS, "sh", str(checkout), python]


def _install(checkout: Path, user: list[str]) -> str:
    ignored = shutil.ignore_patterns(".git", ".venv", ".tox", ".*_cache", ".hypothesis", "__pycache__", "build")
    shutil.copytree(ROOT, checkout, symlinks=True, ignore=ignored)
    usable = [
        each for each in pythons() if not subprocess.run([*user, "test", "-x", os.path.realpath(each)]).returncode
    ]
    if not usable:
        raise Missing(f"the user nobody cannot run {' or '.join(pythons())}")
    subprocess.run([usable[0], "-m", "venv", "--without-pip", checkout / ".venv"], check=True)
    python = f"{checkout}/.venv/bin/python"
    pip = [sys.executable, "-m", "pip", "--python", python]
    subprocess.run([*pip, "install", "--quiet", "--no-compile", "--editable", f"{checkout}[test]"], check=True)
    return python


def _compile_locale(place: Path) -> Path:
    place.mkdir()
    if subprocess.run([find("localedef"), "-i", "de_DE", "-f", "UTF-8", place / ENVIRON["LANG"]]).returncode:
        raise Missing("no definition of the locale de_DE")
    return place


def _long_link(home: Path) -> Path:
    """A path of over 60 characters that leads through a symbolic link, like that of a scratch file system."""
    below = "firstname.lastname/job-12345678/tmp"
    (home / "lustre" / below).mkdir(parents=True)
    (home / "scratch").symlink_to("lustre")
    return home / "scratch" / below


def _node(directory: Path) -> list[str]:
    """The prefix that gives a command bash as /bin/sh, 32 CPUs, a GPU, a long host name and no network."""
    unshare = [find("unshare"), "--mount", "--uts", "--net", "--propagation=private"]
    if subprocess.run([*unshare, "true"], stderr=subprocess.DEVNULL).returncode:
        print("lane elsewhere: /bin/sh, the hardware and the host name are unchanged, because that needs root")
        return []
    return [*unshare, "sh", "-ec", NODE, "sh", str(directory)]


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Confine each process that runs tests to one CPU."""
    if not config.getoption("numprocesses", None):
        cpus = sorted(os.sched_getaffinity(0))
        number = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
        os.sched_setaffinity(0, {cpus[number % len(cpus)]})
