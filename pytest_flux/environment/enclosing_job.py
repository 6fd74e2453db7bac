"""The variables that tell a process in which Flux job and instance it runs, apart from FLUX_URI.

An isolated suite keeps them if the job has several tasks, because pytest is then an MPI program.
"""

from __future__ import annotations

from collections.abc import Mapping

_OF_TASK = (
    *("FLUX_KVS_NAMESPACE", "FLUX_PMI_LIBRARY_PATH", "FLUX_TERMINUS_SESSION"),
    *("PMI_FD", "PMI_RANK", "PMI_SIZE", "PMI_SPAWNED"),
)
_OF_INSTANCE = ("FLUX_CONNECTOR_PATH", "FLUX_ENCLOSING_ID", "FLUX_PROXY_REMOTE", "FLUX_START_URI")


def of_task(environ: Mapping[str, str]) -> list[str]:
    """The variables that Flux has set for a task of a job. Outside a job, those of PMI are another launcher's."""
    names = [name for name in environ if name.startswith(("FLUX_JOB_", "FLUX_TASK_")) or name in _OF_TASK]
    return names if "FLUX_JOB_ID" in environ else [name for name in names if name.startswith("FLUX_")]


def of_instance(environ: Mapping[str, str]) -> list[str]:
    """The variables that Flux has set for all programs of an instance."""
    # Elsewhere, the connector path comes from the user, as for an installation that has been moved.
    is_inside = "FLUX_URI" in environ
    return [name for name in _OF_INSTANCE if name in environ and (is_inside or name != "FLUX_CONNECTOR_PATH")]


def to_hide(environ: Mapping[str, str]) -> list[str]:
    """The variables that an isolated run does not see.

    A run with several tasks is an MPI program. Without the variables of its task, each process would run alone.
    """
    is_parallel = environ.get("FLUX_JOB_SIZE", "1") != "1"
    return of_instance(environ) if is_parallel else [*of_task(environ), *of_instance(environ)]
