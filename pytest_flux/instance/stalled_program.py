"""Run a program, and stop it if it can never finish because ``slow()`` waits for a clock that stands still.

``FluxInstance.run`` has no default timeout, because a program may compute for as long as it likes. This is the one
case in which the instance knows that waiting is in vain.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pytest_flux.instance.errors import ProgramTimeout
from pytest_flux.system import waiting
from pytest_flux.system.unpatched import subprocess, time

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pytest_flux.client import Flux

_CHECK_INTERVAL = 0.5


class ProgramStalled(ProgramTimeout):
    """A program waits for a response that is due only when the manual clock moves."""

    def __str__(self) -> str:
        return (
            f"{super().__str__()}\nThe fault slow() delays responses by the instance's clock, which is manual and has"
            " not moved. Run the program inside clock.follow(), or use clock='auto'."
        )


def run_unless_stalled(
    owner: Callable[[], Flux], patience: float, argv: Sequence[str] | str, options: dict[str, Any]
) -> subprocess.CompletedProcess[str]:
    """Like ``subprocess.run`` without a timeout. Raises ProgramStalled after ``patience`` seconds of stalling."""
    options = {name: value for name, value in options.items() if name != "timeout"}
    data = options.pop("input", None)
    if data is not None:
        options["stdin"] = subprocess.PIPE
    if options.pop("capture_output", False):
        options.update(stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    stalled_at, since = None, 0.0
    with subprocess.Popen(argv, **options) as process:
        try:
            while True:
                try:
                    stdout, stderr = process.communicate(data, timeout=_CHECK_INTERVAL)
                    return subprocess.CompletedProcess(argv, process.returncode, stdout, stderr)
                except subprocess.TimeoutExpired as error:
                    # Popen remembers the input.
                    data, moment = None, _time_of_stall(owner)
                    if moment is None or moment != stalled_at:
                        stalled_at, since = moment, time.monotonic()
                    elif time.monotonic() - since >= patience:
                        raise ProgramStalled(argv, patience, error.stdout, error.stderr) from None
        except BaseException:
            process.kill()
            raise


def _time_of_stall(owner: Callable[[], Flux]) -> float | None:
    """The time of the clock, if it is manual and a response is waiting for it."""
    try:
        with waiting.real_time:
            if not owner().rpc("connector-local.delayed", nodeid=0).get(_CHECK_INTERVAL * 10)["count"]:
                return None
            clock = owner().rpc("clock.now", nodeid=0).get(_CHECK_INTERVAL * 10)
    except OSError:
        # The program or a fault may have stopped the instance.
        return None
    return float(clock["now"]) if clock["mode"] == "manual" else None
