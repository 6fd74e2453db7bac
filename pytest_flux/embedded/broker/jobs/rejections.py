"""Record the submissions that job-ingest rejects, for ``flux_instance.rejections`` and the failure report."""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.environment import scratch
from pytest_flux.findings import rejection_log
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.job_request import command_of, name_of, script_of
from pytest_flux.protocol.jobspec import decode_jobspec, system_attributes
from pytest_flux.protocol.signed_jobspec import unwrap_none
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.service import Request


def record_rejection(attributes: Attributes, request: Request, reason: str, when: float, highest: int) -> None:
    """Record a request to ``job-ingest.submit`` that has failed for ``reason``, after the job ``highest``."""
    if request.message.userid in SIMULATED_USERIDS:
        return
    command, submitter = "(invalid jobspec)", None
    # The request may have been rejected because it is malformed, in any way.
    with suppress(FluxError, ProtocolError, LookupError, TypeError, AttributeError):
        jobspec = decode_jobspec(unwrap_none(request.field("J", str))[0])
        if script_of(jobspec) is None:
            command = shlex.join(command_of(jobspec))
        else:
            command = rejection_log.batch_command(name_of(jobspec))
        # With `flux --parent`, the submitter is not the job of this instance.
        submitter = rejection_log.job_of(system_attributes(jobspec)["environment"])
    if submitter is None and (jobid := attributes.get("jobid")):
        submitter = parse_fluid(jobid)
    parent = attributes.get("parent-uri")
    directory = scratch.find_spools(os.environ if parent else {}, parent or attributes.get("local-uri") or "")
    rejection_log.record(directory, command, reason, submitter, when, 0 if parent else highest)
