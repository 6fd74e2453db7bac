"""Releases of flux-core: the one that this package follows, and how releases are ordered."""

from __future__ import annotations

FOLLOWED = "0.92.0"
"""The release whose protocols, commands and bindings this package follows."""

Release = tuple[int, int, int]

_DIGITS = "0123456789"


def parse_release(version: str) -> Release:
    """The release that a version belongs to: (1, 2, 0) for ``1.2.0-59-g4a5e79f56``, which is 59 commits later.

    Any other text, such as the name of a private build, counts as the release that this package follows.
    """
    words = version.removeprefix("v").split(".")
    numbers = [word[: len(word) - len(word.lstrip(_DIGITS))][:9] for word in words]
    if len(numbers) < 2 or not numbers[0] or not numbers[1]:
        return parse_release(FOLLOWED)
    return int(numbers[0]), int(numbers[1]), int((numbers[2] if len(numbers) > 2 else "") or 0)


def format_release(release: Release) -> str:
    """Write a release as a version, such as ``1.2.0``."""
    return ".".join(map(str, release))


def describe_newer(subject: str, release: Release) -> str:
    """Say that ``subject``, such as "the site", has a newer release than we follow; return '' if it does not."""
    if release[:2] <= parse_release(FOLLOWED)[:2]:
        return ""
    version = format_release(release)
    return f"{subject} has flux-core {version}, but pytest-flux follows {FOLLOWED}; upgrade pytest-flux"
