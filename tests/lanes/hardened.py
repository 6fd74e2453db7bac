"""The lane ``hardened``: a locked-down machine. All mounts are made in private namespaces.

/tmp is mounted noexec, /proc shows nothing but the user's own processes, no file can be locked, and the checkout
cannot hold sockets.
"""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.lanes.support import ROOT, SYSTEM_PATH, Missing, find

# The arguments are an empty directory, the directories in /tmp that must stay visible, "--" and the command.
# The shell stays as process 1, reaps orphans, and leads the session, as in a container.
MACHINE = """
new=$1
shift
mount -t tmpfs -o noexec,nosuid,nodev tmpfs "$new"
while [ "$1" != -- ]; do
    mkdir -p "$new/${1#/tmp/}"
    mount --bind "$1" "$new/${1#/tmp/}"
    shift
done
shift
mount --rbind "$new" /tmp
mount -t proc -o hidepid=2,subset=pid proc /proc
"$@"
exit
"""


def compile_restrictions(directory: Path) -> Path:
    """Build ``restrictions.c`` in a directory that allows programs."""
    library = directory / "restrictions.so"
    source = Path(__file__).with_name("restrictions.c")
    subprocess.run([find("cc"), "-shared", "-fPIC", "-o", library, source], check=True)
    library.chmod(0o755)
    return library


def directories_of_links(path: Path) -> Iterator[Path]:
    """The directories through which a link leads. The Python of a virtual environment may be a link to a link."""
    while path.is_symlink():
        yield path.parent
        path = path.parent / path.readlink()


def harden(directory: Path, python: list[str]) -> list[str]:
    """Return the command that runs ``python``, the command of an ordinary user, on such a machine."""
    unshare = [find("unshare"), "--mount", "--pid", "--fork", "--kill-child", "--propagation=private"]
    *user, program = python
    if os.geteuid() != 0:
        unshare.append("--map-root-user")
        user = ["unshare", f"--map-user={os.geteuid()}", f"--map-group={os.getegid()}"]
    (directory / "tmp").mkdir()
    places = (directory, ROOT, sys.prefix, sys.base_prefix, *directories_of_links(Path(program)))
    needed = {os.path.realpath(place) for place in places}
    visible = sorted(place for place in needed if place.startswith("/tmp/"))
    machine = [*unshare, "setsid", "sh", "-ec", MACHINE, "sh", f"{directory}/tmp", *visible, "--"]
    if (tried := subprocess.run([*machine, "true"], stderr=subprocess.PIPE, text=True)).returncode:
        raise Missing(f"cannot mount in private namespaces: {tried.stderr.strip()}")
    environ = {
        "HOME": "/tmp",
        "LANG": "C.UTF-8",
        "PATH": SYSTEM_PATH,
        "LD_PRELOAD": compile_restrictions(directory),
        "NO_LOCKS": errno.ENOSYS,
        "NO_SOCKETS_IN": f"{ROOT}/",
    }
    return [*machine, *user, "env", "-i", *(f"{name}={value}" for name, value in environ.items()), program]
