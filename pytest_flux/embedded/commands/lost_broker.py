"""Some of flux-core's commands do not notice that their broker has died.

`flux submit`, `bulksubmit`, `watch`, `alloc --bg` and `pkill` wait in Flux's reactor, and ignore its result. When the
connection is lost, they exit as if they had nothing left to wait for, which usually means with 0. A tool that trusts
this status is wrong, so our commands exit in the same way, and record a cause for the report.
"""

from __future__ import annotations

from pytest_flux.embedded.commands.command import explain

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Context


def overlook_lost_broker(context: Context, error: ConnectionError, exit_code: int = 0) -> None:
    """Record that the command will exit with ``exit_code``. Raises ``error`` unless the broker has caused it."""
    if error.filename is None:
        # It is the reader of our output that has gone.
        raise error
    if exit_code == 0:
        command = context.command.program.replace("flux-", "flux ")
        fact = f"`{command}` lost its broker while it was waiting, and exited with 0"
        explain(f"{fact}; check the state of the jobs instead of this status", "wait-cut-short")
