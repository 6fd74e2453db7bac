"""The timeouts of commands that wait for jobs, which use the instance's clock if that is virtual."""

from __future__ import annotations

import os
import select

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.client import Flux, Rpc


def wait_for_response(flux: Flux, rpc: Rpc, timeout: float | None) -> None:
    """Wait until ``rpc`` has a response. Raises TimeoutError, and ConnectionError if the broker is gone."""
    if timeout and not rpc.is_ready() and "PYTEST_FLUX_CLOCK" in os.environ:
        from pytest_flux.environment.clock_socket import start_alarm

        if (alarm := start_alarm(timeout, or_real=True)) is not None:
            try:
                flux.flush()
                poll = select.poll()
                for each in (flux, alarm):
                    poll.register(each.fileno(), select.POLLIN)
                while not rpc.is_ready():
                    if flux.fileno() in dict(poll.poll()):
                        flux.dispatch()
                    elif alarm.recv(1):
                        raise TimeoutError
                    else:
                        break
            finally:
                alarm.close()
    flux.wait_for(rpc.is_ready, timeout, f"no response to {rpc.topic}")
