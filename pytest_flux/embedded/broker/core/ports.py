"""Interfaces of objects that components use but cannot import, because the objects belong to a higher layer.

Most components get only what they use: the router, the log, the reactor, attributes. A few also call the broker or
one of its services. These protocols are for type checkers only.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from pytest_flux.protocol.message import Message


class Life(Protocol):
    """The interface of a broker for its state machine, which calls these methods when it enters a state."""

    def load_builtins(self) -> None:
        """Open the sockets and connect to the parent."""

    def follow_config(self, post: Callable[[str], None]) -> None:
        """Copy the parent's configuration, now and after each change.

        After the first copy, call ``post`` with "sync-success" or "sync-fail".
        """

    def settle(self, done: Callable[[], None]) -> None:
        """End the running jobs, then call ``done``."""

    def unload_builtins(self, done: Callable[[], None]) -> None:
        """Close everything, then call ``done``."""

    def state_changed(self, state: str) -> None:
        """Called when the state machine has entered ``state``."""


class Groups(Protocol):
    """The named sets of ranks, such as ``broker.online``."""

    def join(self, name: str, done: Callable[[Message], None]) -> None:
        """Add this broker to a group."""

    def watch(self, name: str, changed: Callable[[str], None]) -> None:
        """Call ``changed`` with the members, as idset, now and after each change. Only on rank 0."""

    def unwatch(self, changed: Callable[[str], None]) -> None:
        """Stop calling ``changed``."""


class ModuleLoader(Protocol):
    """Loads and removes the built-in modules. Its methods raise FluxError."""

    def load(self, name: str, arguments: Sequence[object]) -> None:
        """Load a module."""

    def remove(self, name: str) -> None:
        """Remove a module."""


class Admission(Protocol):
    """Decides whether the debug flags of ``connector-local`` affect the next client."""

    def refuses(self, uid: int) -> bool:
        """Whether to reject the connection."""

    def demotes(self) -> bool:
        """Whether to treat the owner as a guest."""


class Congestion(Protocol):
    """Reports that a neighbouring broker reads too slowly (True), or has caught up (False)."""

    on_congestion: list[Callable[[bool], None]]
