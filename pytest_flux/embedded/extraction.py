"""Keep the files of an archive or a jobspec inside the directory to which they are extracted (RFC 37)."""

from __future__ import annotations

from pytest_flux.system.unpatched import os


def split_path(path: str) -> list[str]:
    """The components of a path, without empty ones and ``.``."""
    return [name for name in path.split("/") if name not in ("", ".")]


def make_parents(directory: str, path: str) -> str:
    """Create the missing parents of ``path`` below ``directory``, and return its location. Raises OSError.

    Raises ValueError, in the words of libarchive, if the path could lead out of the directory.
    """
    names = split_path(path)
    if path.startswith("/"):
        raise ValueError(f"{path}: Path is absolute")
    if ".." in names:
        raise ValueError(f"{path}: Path contains '..'")
    for end in range(1, len(names)):
        parent = os.path.join(directory, *names[:end])
        if os.path.islink(parent):
            raise ValueError(f"{path}: Cannot extract through symlink {path}")
        os.makedirs(parent, exist_ok=True)
    return os.path.join(directory, *names)
