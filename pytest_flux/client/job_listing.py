"""List jobs. This is separate from ``jobs.py``, whose imports would slow down each poll with ``flux jobs``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from pytest_flux.client.releases import answers_of_job_list
from pytest_flux.protocol.job_state import with_names

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client.connection import Connection
    from pytest_flux.client.timeouts import Timeout


def list_jobs(
    flux: Connection,
    attrs: Iterable[str],
    constraint: Mapping[str, Any] | None,
    *,
    max_entries: int,
    since: float,
    timeout: Timeout | None = None,
) -> list[dict[str, Any]]:
    """See ``Jobs.list``."""
    request: dict[str, Any] = {"max_entries": max_entries, "attrs": list(attrs), "since": since}
    request["constraint"] = dict(constraint) if constraint is not None else {"and": []}
    rpc = flux.rpc("job-list.list", request, streaming=True, timeout=timeout)
    return [with_names(job) for answer in answers_of_job_list(rpc) for job in answer["jobs"]]
