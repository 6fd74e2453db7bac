"""Let this process resolve the names of fake nodes while any open block has them."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

from pytest_flux.embedded.pedantic import host_names

if TYPE_CHECKING:
    from pytest_flux.instance.environ_blocks.block import Block


class FakeHosts:
    """One set of patches serves all blocks, because the patches read the names from the environment."""

    def __init__(self) -> None:
        self._patches: ExitStack | None = None

    def update(self, open_blocks: list[Block]) -> None:
        """Install or remove the patches, after a block has opened or ended."""
        if any(block.has_fake_hosts for block in open_blocks):
            self._patches = self._patches or host_names.install()
            # Each block may have its own names, even in the same file.
            host_names.forget_names()
        elif self._patches is not None:
            patches, self._patches = self._patches, None
            patches.close()
