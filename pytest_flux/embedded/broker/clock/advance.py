"""The requests of clients to move time."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.clock.table import Look

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request


class Advance:
    """A client's request to process everything that is due, and then to move time.

    ``goal`` is in microseconds since the start of the clock, and ``by`` is relative to the time at which the request
    is processed.
    """

    def __init__(
        self,
        request: Request,
        answered: Callable[[Request], None],
        goal: int | None = None,
        *,
        by: int | None = None,
        look: Look | None = None,
    ) -> None:
        self.request = request
        self.answered = answered
        self.goal = goal
        self.by = by
        self.look = look
        self.graced = 0.0
