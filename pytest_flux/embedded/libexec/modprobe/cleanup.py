"""Commands that end the jobs before rc3: cancel those that are running, and start no others."""

import os
from typing import Any

from flux.modprobe import task

# These commands run in reverse order. Nested embedded brokers without rc1 run the same commands
# (pytest_flux/embedded/broker/main.py).
COMMANDS = (
    "flux queue idle --quiet",
    "flux cancel --user=all --quiet --states RUN",
    "flux resource acquire-mute",
    "flux queue stop --quiet --all --nocheckpoint",
)


@task("push-cleanup", ranks="0")  # type: ignore[untyped-decorator]
def end_jobs_first(context: Any) -> None:  # noqa: ANN401 - Flux has no types
    """Register the commands that end all jobs. The broker runs them before rc3."""
    if "FLUX_DISABLE_JOB_CLEANUP" not in os.environ:
        context.rpc("runat.push", {"name": "cleanup", "commands": list(COMMANDS)}).get()
