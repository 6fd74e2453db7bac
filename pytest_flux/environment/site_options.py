"""The command lines that the site's release of flux-core (``pytest-flux.flux-version``) accepts."""

from __future__ import annotations

import errno
from collections.abc import Iterable

from pytest_flux.environment import site_environ
from pytest_flux.protocol.changes import COMMAND_LINE
from pytest_flux.protocol.errors import FluxError

PROGRAMS = ("flux alloc", "flux batch", "flux bulksubmit", "flux run", "flux submit", "flux-jobs")
"""The commands that ``protocol/changes.py:COMMAND_LINE`` describes."""


def lacks(spelling: str) -> bool:
    """Whether the site's release is too old for an option, a dependency scheme or a format field."""
    return spelling in COMMAND_LINE and not site_environ.has(COMMAND_LINE[spelling])


def check(spellings: Iterable[str]) -> None:
    """Raise FluxError if the site's release lacks one of the options, schemes or fields."""
    for spelling in spellings:
        if lacks(spelling):
            since = COMMAND_LINE[spelling].since
            text = f"{spelling} needs flux-core {since}, but the site has {site_environ.version()}"
            raise FluxError(errno.EINVAL, text)
