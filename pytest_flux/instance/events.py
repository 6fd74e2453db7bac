"""A subscription to the events of an instance."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from pytest_flux.client.timeouts import to_seconds

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.protocol.message import Message


class Events:
    """An event subscription. Iterate over it or call :meth:`next`. As a context manager, it unsubscribes on exit."""

    def __init__(self, client: Flux, topic: str, timeout: float) -> None:
        self._client = client
        self._topic = topic
        self._timeout = timeout
        client.subscribe(topic)

    def __repr__(self) -> str:
        return f"<Events {self._topic!r}>"

    def __enter__(self) -> Events:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[Message]:
        while True:
            yield self.next()

    def next(self, timeout: Timeout | None = None) -> Message:
        """Wait for the next event. Raises TimeoutError."""
        seconds = self._timeout if timeout is None else to_seconds(timeout)
        try:
            return self._client.event_recv(seconds)
        except TimeoutError:
            raise TimeoutError(f"no event {self._topic!r} within {seconds:g} s") from None

    def close(self) -> None:
        """Unsubscribe."""
        self._client.close()
