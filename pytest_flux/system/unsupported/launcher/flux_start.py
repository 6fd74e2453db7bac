"""Replaces the `flux-start` command."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from itertools import takewhile

from pytest_flux._version import __version__
from pytest_flux.system.unsupported import REASON


def main(argv: Sequence[str] | None = None) -> int:
    """Show the version if an option asks for it, or else say that Flux cannot run here. Return the exit code."""
    arguments = sys.argv[1:] if argv is None else argv
    if "--version" in takewhile(lambda word: word.startswith("-") and word != "--", arguments):
        print(f"flux-start {__version__}")
        return 0
    print(f"flux-start: {REASON}", file=sys.stderr)
    return 1


if __name__ == "__main__":
    sys.exit(main())
