"""Some of flux-core's commands do not notice that their broker has died.

`flux submit`, `bulksubmit`, `watch`, `alloc --bg` and `pkill` wait in Flux's reactor, and ignore its result. When the
connection is lost, they exit as if they had nothing left to wait for, which usually means with 0. A tool that trusts
this status is wrong, so pedantic mode exits in the same way. Otherwise the command fails, and the test gets a notice.
"""

from __future__ import annotations

import errno

from pytest_flux import pedantic
from pytest_flux.pedantic.reporter import TOPIC

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.embedded.commands.command import Context


class LostBroker:
    """Create this before the requests that the command waits for: a lost broker cannot say whether it is pedantic."""

    def __init__(self, flux: Flux, context: Context) -> None:
        self._command = context.command.program.replace("flux-", "flux ")
        self._question = flux.rpc(TOPIC, {"text": ""})

    def overlook(self, error: ConnectionError, exit_code: int = 0) -> None:
        """Return if the command must exit with ``exit_code``, as flux-core's does. Otherwise raise ``error``."""
        if error.filename is None:
            # It is the reader of our output that has gone.
            raise error
        if self._is_pedantic():
            return
        if exit_code != 1:
            self._report(exit_code)
        raise error

    def _is_pedantic(self) -> bool:
        return pedantic.is_enabled() or (self._question.is_ready() and self._question.take().errnum == errno.EINVAL)

    def _report(self, exit_code: int) -> None:
        from pytest_flux.findings import Finding, log
        from pytest_flux.pedantic.leniencies import LENIENCIES

        fact = LENIENCIES["waits fail without their broker"][1].format(command=self._command, exit_code=exit_code)
        log.record(Finding("wait-cut-short", fact, "check the state of the jobs instead of this status"))
