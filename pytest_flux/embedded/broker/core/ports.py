"""Interfaces for parts that call the object that created them.

Most parts get only what they use: the router, the log, the reactor, attributes. A few also call back the object that
created them. These protocols describe that object, so that modules need not import each other. They are for type
checkers only.
"""

from __future__ import annotations

from collections.abc import Callable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Protocol

    from pytest_flux.embedded.broker.overlay.peers import Tracers
else:
    Protocol = object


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


class Tree(Protocol):
    """The methods and attributes of the overlay that the class ParentLink uses."""

    status: int
    tracers: Tracers

    def congest(self, congested: bool) -> None:
        """Called with True when the parent reads too slowly, and with False when it has caught up."""

    def log(self, severity: int, text: str) -> None:
        """Write to the log, with the overlay as the source."""
