"""Replace FLUX_URI with a dead address while it could lead the wrong code to the user's own Flux.

A suspended generator can keep a block open after its instance has stopped. The plugin *abandons* such a block, so
that later tests get their environment back. But the rest of the block's code may still run, and a clean-up such as
`flux cancel --all` must not reach the user's own instance. So wherever it could, FLUX_URI is a dead address outside
other blocks, until the abandoned one really ends.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.environment import dead_uri, environ_changes
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.environ_blocks.block import Block


class GuardedUri:
    """The reasons to hide FLUX_URI, and the hidden values. The caller holds the lock of the blocks."""

    def __init__(self) -> None:
        self.abandoned: list[Block] = []
        # The dead address for the values of FLUX_URI that each function selects.
        self.must_hide: dict[Callable[[str | None], bool], str] = {}
        # The value that each dead address has replaced. We may also have inherited one from an outer run.
        self._hidden: dict[str | None, str | None] = {}

    def assign(self, uri: str | None) -> None:
        """Set FLUX_URI. Make it dead for :meth:`hiding`, and outside all instances for an abandoned block."""
        is_outside = not environ_changes.open_blocks()
        if is_outside or uri == dead_uri.BLOCK_ENDED:
            uri = self._hidden.get(uri, uri)
        if is_outside and any(block.must_not_see(uri) for block in self.abandoned[:]):
            self._hidden[dead_uri.LEFT_OPEN], uri = uri, dead_uri.LEFT_OPEN
        elif dead := next((dead for must_hide, dead in self.must_hide.items() if must_hide(uri)), None):
            self._hidden[dead], uri = uri, dead
        if uri != os.environ.get("FLUX_URI"):
            environ_changes.assign("FLUX_URI", uri)

    def update(self) -> None:
        """Hide or reveal the present value, after the reasons have changed."""
        self.assign(os.environ.get("FLUX_URI"))
