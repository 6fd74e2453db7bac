"""Choose the files of a site's directory. Each one is either read or named as unused."""

from __future__ import annotations

import re

from pytest_flux.launcher.spec import LaunchError
from pytest_flux.system.unpatched import open, os

_ACCOUNT_COLUMN = re.compile(rb"\b(default_bank|max_running_jobs|max_nodes_per_job|parent_bank|project_id)\b")


def list_directory(directory: str) -> tuple[list[str], list[str]]:
    """Return the files to read, in order, and all others. Raises LaunchError.

    We read the TOML files of a ``conf.d``, and saved banks; or else the output of commands: ``*.json`` and ``R``.
    """
    try:
        names = sorted(os.listdir(directory))
    except OSError as error:
        raise LaunchError(f"{directory}: {error.strerror}") from None
    # Flux skips hidden files. Those of git and editors are not worth a report.
    hidden = [os.path.join(directory, name) for name in names if name[0] == "." and name.endswith((".toml", ".json"))]
    paths = [os.path.join(directory, name) for name in names if name[0] != "." and name != "conf.d"]
    chosen = [path for path in paths if path.endswith(".toml")]
    inner: list[str] = []
    if "conf.d" in names:
        chosen, inner = list_directory(os.path.join(directory, "conf.d"))
    if chosen:
        chosen = [path for path in paths if path.endswith(".json") and _is_about_banks(path)] + chosen
    elif not (chosen := [path for path in paths if path.endswith((".json", "/R"))]):
        raise LaunchError(f"{directory}: expected *.toml files, or *.json files with the output of flux config get")
    return chosen, sorted({*hidden, *paths, *inner}.difference(chosen))


def _is_about_banks(path: str) -> bool:
    """Whether a file has a column of `flux account` before any nested table, in any encoding.

    The file need not be valid: the reader must report a damaged one, or every bank would be accepted.
    """
    if not os.path.isfile(path):
        return False
    try:
        with open(path, "rb") as file:
            start = file.read(1 << 16).replace(b"\0", b"")
    except OSError:
        return False
    return bool(_ACCOUNT_COLUMN.search(re.split(rb'"\s*:\s*\{', start, maxsplit=1)[0]))
