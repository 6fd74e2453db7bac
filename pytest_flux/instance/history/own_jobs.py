"""Tell a test's jobs from those that the same user submits to the same instance meanwhile.

Flux records only the user of a job. But we must not cancel a production run from another terminal, nor the jobs of
another pytest, and neither the user nor the time of a submission tells them apart. So the test's environment has a
random *mark*, which jobs inherit from their submitter. A jobspec that passes through this process gets the mark as an
attribute if its environment lacks it, so that the job keeps the environment that it has asked for.

Marks form a tree, with dots between the levels: a pytest process, its tests and fixtures, and the pytest processes
that any of these start. A job belongs to its mark, and to all marks above that.

A job without any environment could be anyone's, so ``jobs`` warns about it.
"""

from __future__ import annotations

import base64
import json
import warnings
from collections.abc import Iterator
from contextlib import suppress
from itertools import accumulate
from typing import TYPE_CHECKING, Any

from pytest_flux.client.own_requests import own_requests
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.clock.patching.replacements import Place

VARIABLE = "PYTEST_FLUX_SUBMITTER"
ATTRIBUTE = "pytest-flux-submitter"


def new_mark(parent: str) -> str:
    """Return a random mark below ``parent``, which may be empty."""
    token = os.urandom(8).hex()
    return f"{parent}.{token}" if parent else token


class Submitter:
    """The marks of this process. ``root`` is above all of them, and new jobs get ``current``."""

    def __init__(self) -> None:
        self.root = self.current = new_mark(os.environ.get(VARIABLE, ""))
        # In a worker of pytest-xdist: the mark of the jobs that the controller's conftests have submitted.
        self.of_controller: str | None = None

    def with_mark(self, jobspec: dict[str, Any]) -> dict[str, Any]:
        """Return a jobspec with the current mark. The argument is not changed, and an invalid one stays invalid."""
        attributes = jobspec.get("attributes")
        if not isinstance(attributes, dict) or _mark_in(jobspec) == self.current:
            return jobspec
        system = attributes.get("system")
        if not isinstance(system, dict):
            return jobspec
        return {**jobspec, "attributes": {**attributes, "system": {**system, ATTRIBUTE: self.current}}}

    def binding_places(self, module: Any) -> Iterator[Place]:  # noqa: ANN401 - of flux-python
        """The patch of ``flux.job.submit`` that marks jobspecs. Each way to submit one encodes it there."""
        encode = module._convert_jobspec_arg_to_string

        def encode_with_mark(jobspec: object) -> object:
            encoded = encode(jobspec)
            # A signed or invalid jobspec is passed on as it is.
            with suppress(ValueError):
                if isinstance(decoded := json.loads(encoded), dict):
                    return json.dumps(self.with_mark(decoded))
            return encoded

        yield module, "_convert_jobspec_arg_to_string", encode_with_mark


class OwnJobs:
    """The jobs of one instance that have a mark of ``submitter``."""

    def __init__(self, submitter: Submitter) -> None:
        self.submitter = submitter
        self._marks: dict[int, str | None] = {}

    def _mark_of(self, flux: Flux, jobid: int) -> str | None:
        """Return the mark of a job; '' if it has none, and None if it has no environment either."""
        if jobid not in self._marks:
            try:
                with own_requests():
                    # Only the signed jobspec still has the environment.
                    signed = flux.jobs.lookup(jobid, "J")["J"]
            except FluxError:
                # The job has been purged, or is another user's.
                return ""
            self._marks[jobid] = _mark_in(json.loads(base64.b64decode(signed.split(".")[1]).rstrip(b"\0")))
        return self._marks[jobid]

    def owners_of(self, flux: Flux, jobid: int) -> list[str]:
        """Return the mark of a job, preceded by the marks above it."""
        mark = self._mark_of(flux, jobid) or ""
        return list(accumulate(mark.split("."), "{}.{}".format))

    def has(self, flux: Flux, jobid: int) -> bool:
        """Whether a job is ours."""
        owners = self.owners_of(flux, jobid)
        return self.submitter.root in owners or owners[-1] == self.submitter.of_controller

    def select(self, flux: Flux, ids: list[int]) -> list[int]:
        """Return those of the user's jobs that are ours. Warn once about each whose origin cannot be known."""
        for jobid in ids:
            if self._mark_of(flux, jobid) is None:
                self._marks[jobid] = ""
                text = (
                    f"job {f58(jobid)} has no environment, so it is not known whether this test submitted it. It is"
                    f" left out of flux_instance.jobs, and is not cancelled: let the job inherit {VARIABLE}"
                )
                warnings.warn(text, stacklevel=1)
        return [jobid for jobid in ids if self.has(flux, jobid)]


def _mark_in(jobspec: dict[str, Any]) -> str | None:
    system = system_attributes(jobspec)
    if ATTRIBUTE in system:
        return str(system[ATTRIBUTE])
    environment = system.get("environment")
    if not environment or not isinstance(environment, dict):
        return None
    return str(environment.get(VARIABLE, ""))
