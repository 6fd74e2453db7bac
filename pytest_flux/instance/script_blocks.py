"""The blocks in which a script, outside pytest, runs inside the instances of ``pytest_flux.start()``.

One block lasts from the start to ``stop()``, and each ``with`` statement has another. So a stop inside ``with`` does
not bring the user's own Flux back.

A FLUX_URI that the script has assigned outlasts these blocks (``environ_blocks/block.py``), and no later instance
replaces it. If it did, a clean-up such as `flux cancel --all` would go to an instance that the script has not chosen.

That holds even for an assignment of the same value, until the script unsets the variable or assigns its original
value. The end of ``mock.patch.dict`` or ``environ()`` is no assignment.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import TYPE_CHECKING

from pytest_flux import _host
from pytest_flux.environment import dead_uri, environ_changes, uri_author
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle

_outer_uris: set[str] = set()
"""The values that FLUX_URI has had outside all instances. A script that assigns one again only undoes its choice."""


def chosen_uri(is_of_instance: Callable[[str], bool]) -> str | None:
    """The FLUX_URI that the script has assigned, if any. ``is_of_instance`` knows the addresses of its instances."""
    uri, author = os.environ.get("FLUX_URI"), uri_author.read(os.environ)
    if not uri or author == uri_author.BLOCK:
        return None
    if author is None:
        # No block has watched the variable, as when another thread has started the instance.
        return uri if is_of_instance(uri) else None
    return None if uri in _outer_uris else uri


def enter(
    lifecycle: Lifecycle, add_variables: Callable[[Mapping[str, str]], dict[str, str]], chosen: str | None
) -> ExitStack:
    """Open a block unless the script has chosen another instance, and return a stack that ends it."""
    from pytest_flux.instance.environ_blocks import entering

    stack = ExitStack()
    if not _may_enter():
        return stack
    if chosen is None:
        values = {uri_author.VARIABLE: uri_author.BLOCK}
        if uri_author.read(os.environ) is None:
            _outer_uris.add(os.environ.get("FLUX_URI", ""))
    elif chosen == lifecycle.uri or dead_uri.is_missing(chosen):
        # A script that assigns the address of each new instance still needs the other variables, such as PATH.
        values = {"FLUX_URI": chosen, uri_author.VARIABLE: uri_author.SCRIPT}
    else:
        return stack
    uri_author.watch()
    # This may wait for the instance, so do it before other threads have to wait for us.
    lifecycle.run.variables()
    stack.enter_context(entering(lifecycle, lambda: add_variables(os.environ) | values, is_implicit=True))
    return stack


def _may_enter() -> bool:
    """In a test, the plugin enters instances. The choice of ``environ()`` comes first, as it does there."""
    if _host.current() is not _host.NO_HOST or threading.current_thread() is not threading.main_thread():
        return False
    return all(block.is_implicit for block in environ_changes.open_blocks()[-1:])
