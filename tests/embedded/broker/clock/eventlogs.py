"""Read the eventlog of a job as the broker has stored it."""

from __future__ import annotations

from pytest_flux.instance.flux_instance import FluxInstance


def eventlog(instance: FluxInstance, jobid: int) -> str:
    answer = instance.rpc("job-info.lookup", {"id": jobid, "keys": ["eventlog"], "flags": 0})
    return str(answer["eventlog"])
