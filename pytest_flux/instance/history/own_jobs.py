"""Tell a test's jobs from those that the same user submits to the same cluster meanwhile.

Flux records only the user of a job. But ``cancel_all()`` must not cancel a production run from another terminal, nor
the jobs of another pytest. So the test's environment has a random mark, which jobs inherit from their submitter.
"""

from __future__ import annotations

import base64
import json
import warnings
from typing import TYPE_CHECKING

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux

VARIABLE = "PYTEST_FLUX_SUBMITTER"


class OwnJobs:
    """The jobs that have ``mark`` in their environment, or that were passed to :meth:`add`."""

    def __init__(self) -> None:
        self.mark = os.urandom(8).hex()
        self._known: dict[int, bool] = {}

    def add(self, jobid: int) -> None:
        """Count a job as the test's, whatever its environment is."""
        self._known[jobid] = True

    def select(self, flux: Flux, ids: list[int]) -> list[int]:
        """Return those of the user's jobs that are the test's."""
        for jobid in ids:
            if jobid not in self._known:
                self._known[jobid] = self._is_marked(flux, jobid)
        return [jobid for jobid in ids if self._known[jobid]]

    def _is_marked(self, flux: Flux, jobid: int) -> bool:
        try:
            # Only the signed jobspec still has the environment.
            signed = flux.jobs.lookup(jobid, "J")["J"]
        except FluxError:
            # The job has been purged.
            return False
        environment = system_attributes(json.loads(base64.b64decode(signed.split(".")[1]))).get("environment")
        if not environment:
            text = (
                f"job {f58(jobid)} has no environment, so it is not known whether this test submitted it, and it is"
                f" left out of flux_instance.jobs: let the job inherit {VARIABLE}"
            )
            warnings.warn(text, stacklevel=1)
        return isinstance(environment, dict) and environment.get(VARIABLE) == self.mark
