"""Mark the requests that we send for reports, filters and bookkeeping, so that no finding blames the user for them.

We share connections with the test, so each request carries the mark. It changes no answer. In particular, our
repeated reads still end the delays of races, or a report would lack the latest output of a job.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from pytest_flux.system.acting_for import acting_for


@contextmanager
def own_requests() -> Iterator[None]:
    """Mark the requests of this thread. The block must not call the user's code."""
    earlier, acting_for.plugin = acting_for.plugin, True
    try:
        yield
    finally:
        acting_for.plugin = earlier
