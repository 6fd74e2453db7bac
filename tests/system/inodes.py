"""Identify a file by its device and inode."""

from __future__ import annotations

import os


def identity(path: str) -> tuple[int, int]:
    status = os.stat(path)
    return status.st_dev, status.st_ino
