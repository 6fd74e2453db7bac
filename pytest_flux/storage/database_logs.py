"""Find the logs that SQLite leaves with a database when its process is killed."""

from __future__ import annotations

from pytest_flux.system.unpatched import os

LOG_SUFFIXES = ("-wal", "-journal")


def find_log(database: str, suffix: str) -> str:
    """The path of a database's log, which need not exist.

    If the database is a link, SQLite keeps the log beside the target. But tools that turn every file into a link,
    such as git-annex, leave it beside the link.
    """
    if os.path.exists(database + suffix):
        return database + suffix
    return os.path.realpath(database) + suffix
