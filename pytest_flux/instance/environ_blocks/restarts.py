"""Point open blocks at the new run of a restarted instance.

The paths of the old run are replaced in place. Entering a block again would override newer blocks, and the test's own
changes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, MutableMapping
from itertools import dropwhile
from typing import TYPE_CHECKING, Any

from pytest_flux.environment import environ_changes, uri_author
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.instance.process_pools import note_restart
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.environ_blocks.block import Block


def find_new_paths(blocks: list[Block]) -> dict[str, str]:
    """Map the paths of the runs that these blocks have entered to those of the present run."""
    paths: dict[str, str] = {}
    for block in blocks:
        # This also tells the `flux` command of guests about the new run.
        old, new = (instance_uri(each).removeprefix("local://") for each in (block.inside, block.make_environ()))
        if old != new:
            note_restart(instance_uri(block.inside))
            # The name of the owner's socket can change too.
            paths |= {old: new, os.path.dirname(old): os.path.dirname(new)}
    return paths


def replace_paths(paths: Mapping[str, str], blocks: list[Block], open_blocks: list[Block]) -> None:
    """Replace the paths in the variables of ``blocks``, in ``os.environ`` and in the records of newer blocks."""
    move = _make_move(paths)
    # Other variables are the test's own, which may name the old run on purpose.
    names = {name for block in blocks for name in block.assigned}
    newer = list(dropwhile(lambda block: block not in blocks, open_blocks))
    if not newer:
        # Another thread has ended the blocks.
        return
    tables: list[MutableMapping[str, Any]] = [os.environ, newer[0].inside, newer[0].assigned]
    for block in newer[1:]:
        tables += [block.original, block.inside, block.assigned]
    with uri_author.unchanged():
        for table in tables:
            table.update({name: move(table[name]) for name in names if table.get(name)})
    environ_changes.note_move(move)


def _make_move(paths: Mapping[str, str]) -> Callable[[str], str]:
    """Return a function that replaces these paths at the start of a value, a local URI or an entry of a list."""
    choices = "|".join(map(re.escape, sorted(paths, key=len, reverse=True)))
    pattern = re.compile(f"(^local://|^|[:;])({choices})(?=$|[/:;])")
    return lambda value: pattern.sub(lambda match: match[1] + paths[match[2]], value)
