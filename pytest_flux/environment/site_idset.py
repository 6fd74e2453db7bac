"""Idsets in the dialect of the site's release, for input that flux-core would decode on the cluster.

Stored data, the answers of brokers and our own settings use ``protocol/idset.py``, which accepts every dialect.
"""

from __future__ import annotations

from pytest_flux.environment import site_environ
from pytest_flux.protocol.idset import decode_idset, decode_ranges
from pytest_flux.protocol.limits import MAX_IDS


def decode_site_ranges(text: str) -> list[tuple[int, int]]:
    """The ranges in ``text``. Raises ProtocolError if the site's release rejects it."""
    return decode_ranges(text, site_environ.release())


def decode_site_idset(text: str, *, limit: int = MAX_IDS) -> list[int]:
    """The ids in ``text``. Raises ProtocolError if the site's release rejects it, or for more than ``limit`` ids."""
    return decode_idset(text, limit=limit, release=site_environ.release())
