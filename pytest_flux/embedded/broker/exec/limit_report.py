"""Tell the test that a limit of the embedded broker has ended a job.

To the tested code, such a job looks like an application that failed, so a test of error handling would pass for the
wrong reason.
"""

from __future__ import annotations

import os

from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.findings import record
from pytest_flux.findings import Finding
from pytest_flux.protocol.fluid import f58_for
from pytest_flux.system.current_process import write_all


def report_limit(attributes: Attributes, job_id: int, reason: str) -> None:
    """Report that a job has failed for ``reason``. The log gets it too, because there may be no test."""
    path = "/".join([*attributes.enclosing_jobs(), f58_for(job_id, os.environ)])
    finding = Finding("job-limit", f"a limit of pytest-flux, not of Flux, ended job {path}: {reason}", job=job_id)
    if not record(attributes, finding) or not attributes.get("parent-uri"):
        write_all(2, f"{finding}\n".encode())
