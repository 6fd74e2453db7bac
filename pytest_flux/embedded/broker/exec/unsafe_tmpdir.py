"""Decide whether other users could replace the files in a job's TMPDIR (flux-core's shell/tmpdir.c).

A job with such a TMPDIR gets another one. The rule blames only what would also be unsafe at the site:

* In a user namespace, as on a login node or in a sandbox, root's files seem to belong to another user. They cannot be
  told from those of any other user, so all of them count as root's.
* The directories that lead to the temporary ones of a test run (``environment/machine_tmpdirs.py``) are exempt.

``embedded/libexec/shell-rc/safe-tmpdir.lua`` applies the same exceptions to flux-core's job shell.
"""

from __future__ import annotations

import grp
import os
import pwd
import stat
from collections.abc import Iterator, Sequence
from functools import cache


def find_danger(directory: str, exempt: Sequence[str]) -> str | None:
    """Say why an absolute path is unsafe; None if it is safe. Raises OSError.

    The directories in ``exempt`` and their parents are not examined.
    """
    owners = (0, os.geteuid(), os.stat(os.devnull).st_uid)
    for part in dict.fromkeys([*_parts_of(directory), *_parts_of(os.path.realpath(directory))]):
        if any(f"{each}/".startswith(f"{part}/") for each in exempt):
            continue
        status = os.lstat(part)
        if status.st_uid not in owners:
            return f"{part} belongs to another user"
        if _is_shared(status):
            return f"other users can write to {part}"
    return None


def _parts_of(path: str) -> Iterator[str]:
    names = [name for name in path.split("/") if name not in ("", ".")]
    for end in range(1, len(names) + 1):
        yield "/" + "/".join(names[:end])


def _is_shared(status: os.stat_result) -> bool:
    mode = status.st_mode
    if not stat.S_ISDIR(mode) or mode & stat.S_ISVTX:
        return False
    return bool(mode & stat.S_IWOTH or (mode & stat.S_IWGRP and not _is_private_group(status.st_gid)))


@cache
def _is_private_group(gid: int) -> bool:
    """Whether this is our primary group, has our name, and has no other members. Such users often have umask 002."""
    try:
        user, group = pwd.getpwuid(os.geteuid()).pw_name, grp.getgrgid(gid)
    except KeyError:
        return False
    return gid == os.getegid() and {group.gr_name, *group.gr_mem} == {user}
