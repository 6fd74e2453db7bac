"""Find the KVS keys that a fixture writes. Comparing states misses those that already had the same value."""

from __future__ import annotations

from contextlib import closing, suppress

from pytest_flux.client.control_connection import connect
from pytest_flux.client.kvs import PRIMARY, Kvs


class WrittenKeys:
    """Collects the keys that the KVS announces for each commit. Raises OSError."""

    def __init__(self, uri: str, timeout: float | None) -> None:
        self._flux = connect(uri, timeout, is_observer=True)
        try:
            self._flux.subscribe("kvs.namespace-")
        except BaseException:
            self.close()
            raise

    def collect(self) -> set[tuple[str, str]]:
        """Disconnect, and return each key with its namespace."""
        # The response follows the announcements of all earlier commits.
        with closing(self), suppress(OSError):
            Kvs(self._flux, PRIMARY).root()
        commits = [event.json() for event in self._flux.events if str(event.topic).endswith("-setroot")]
        return {(commit["namespace"], key) for commit in commits for key in commit.get("keys") or ()}

    def close(self) -> None:
        """Disconnect."""
        self._flux.close()
