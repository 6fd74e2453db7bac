"""End the descendants of a program that ``FluxInstance.run()`` has given up on.

``subprocess.run`` kills only its child, which for a command string is the shell. A process group of its own would
take the program away from the terminal and from ^C, and its children are orphans by the time we learn of the timeout.
So they are found by a mark in the environment that they inherit.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from typing import Any

from pytest_flux.clock.driving.stalls import StallWatch
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.environment.ownership.process import Process, kill_each, with_descendants
from pytest_flux.environment.ownership.rule import BESIDE, Owner
from pytest_flux.instance.errors import ProgramStalled
from pytest_flux.instance.leftover_programs import end_and_report, kill_reason, report_programs
from pytest_flux.system import pipes
from pytest_flux.system.unpatched import os, subprocess

_REASON = kill_reason("because run() stopped waiting for its program")


@contextmanager
def ending_descendants(environ: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yield ``environ`` with a mark. If the block raises an error, kill the programs with the mark, but no jobs."""
    name = f"PYTEST_FLUX_RUN_{os.urandom(6).hex()}"
    owner = Owner([f"{name}="], [os.path.dirname(instance_uri(environ).removeprefix("local://"))])

    def find() -> dict[Process, str]:
        return {process: place for process, place in owner.find().items() if place == BESIDE}

    try:
        yield {**environ, name: "1"}
    except KeyboardInterrupt:
        # The terminal has sent the signal to the descendants too, which may be cleaning up.
        raise
    except BaseException:
        end_and_report(find, _REASON)
        raise


def run_unless_stalled(
    argv: Sequence[str] | str, options: dict[str, Any], uri: str, stall_timeout: float
) -> subprocess.CompletedProcess[str]:
    """Like ``subprocess.run``, but without a timeout, wait for a stopped clock for only ``stall_timeout`` seconds."""
    data, timeout = pipes.request_pipes(options), options.pop("timeout")
    stalls = []

    def give_up(error: Exception) -> None:
        stalls.append(error)
        # Once the program has been reaped, its id may be another's.
        if process.returncode is None:
            tree = with_descendants([process.pid])
            report_programs(tree[1:], _REASON)
            kill_each(tree)
            process.kill()

    process = subprocess.Popen(argv, **options)
    with pipes.NoSigpipe() if data and pipes.may_get_sigpipe() else nullcontext(), process:
        try:
            watch = StallWatch(uri, stall_timeout, lambda: [process.pid])
            watch.note_call(timeout)
            with watch.in_background(give_up if timeout is None else None):
                stdout, stderr = process.communicate(data, timeout)
        except BaseException:
            process.kill()
            raise
    if stalls:
        stalled = ProgramStalled(argv, stall_timeout, stdout, stderr)
        stalled.problem = str(stalls[0])
        raise stalled
    return subprocess.CompletedProcess(argv, process.returncode, stdout, stderr)
