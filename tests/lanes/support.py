"""What several lanes need."""

from __future__ import annotations

import os
import pwd
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"


class Missing(Exception):
    """A program that a lane needs is not here."""


def find(program: str) -> str:
    path = shutil.which(program)
    if path is None:
        raise Missing(f"no {program} on PATH")
    return path


def as_nobody() -> list[str]:
    """The prefix with which root runs a command as an ordinary user."""
    nobody = pwd.getpwnam("nobody")
    return [find("setpriv"), f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]


def pythons() -> list[str]:
    """Our Python, which may be in root's home directory, and the system's if it has the same version."""
    return list(filter(os.path.exists, [sys.executable, f"/usr/bin/python3.{sys.version_info.minor}"]))
