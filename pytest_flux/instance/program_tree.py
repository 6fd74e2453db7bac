"""End the descendants of a program that ``FluxInstance.run()`` has given up on.

``subprocess.run`` kills only its child, which for a command string is the shell. A process group of its own would
take the program away from the terminal and from ^C, and its children are orphans by the time we learn of the timeout.
So they are found by a mark in the environment that they inherit.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from pytest_flux.instance.errors import ProgramStalled
from pytest_flux.simtime.orphans import kill_trees
from pytest_flux.simtime.stalls import StallWatch
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, signal, subprocess, time

_OF_JOBS = (b"FLUX_JOB_ID=", b"FLUX_ENCLOSING_ID=")
_LIMIT, _PAUSE = 2.0, 0.01


@contextmanager
def ending_descendants(environ: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yield ``environ`` with a mark. If the block raises an error, kill the processes that have the mark."""
    name = f"PYTEST_FLUX_RUN_{os.urandom(6).hex()}"
    try:
        yield {**environ, name: "1"}
    except KeyboardInterrupt:
        # The terminal has sent the signal to the descendants too, which may be cleaning up.
        raise
    except BaseException:
        inherited = {os.fsencode(variable) + b"=" + os.fsencode(value) for variable, value in environ.items()}
        _kill_marked(f"{name}=".encode(), inherited)
        raise


def run_unless_stalled(
    argv: Sequence[str] | str, options: dict[str, Any], uri: str, patience: float
) -> subprocess.CompletedProcess[str]:
    """Like ``subprocess.run``, but without a timeout, wait for a stopped clock for only ``patience`` seconds."""
    data, timeout = options.pop("input", None), options.pop("timeout")
    pipes = ["stdin"] * (data is not None) + ["stdout", "stderr"] * bool(options.pop("capture_output", False))
    if given := [name for name in pipes if options.get(name) is not None]:
        raise ValueError(f"{given[0]} may not be used with {'input' if given[0] == 'stdin' else 'capture_output'}")
    options.update(dict.fromkeys(pipes, subprocess.PIPE))
    stalls = []

    def give_up(error: Exception) -> None:
        stalls.append(error)
        kill_trees([process.pid])

    with subprocess.Popen(argv, **options) as process:
        try:
            watch = StallWatch(uri, patience, lambda: [process.pid])
            watch.note_call(timeout)
            with watch.in_background(give_up if timeout is None else None):
                stdout, stderr = process.communicate(data, timeout)
        except BaseException:
            process.kill()
            raise
    if stalls:
        stalled = ProgramStalled(argv, patience, stdout, stderr)
        stalled.problem = str(stalls[0])
        raise stalled
    return subprocess.CompletedProcess(argv, process.returncode, stdout, stderr)


def _kill_marked(mark: bytes, inherited: set[bytes]) -> None:
    deadline = time.monotonic() + _LIMIT
    # Search again after each round, because a process may have forked meanwhile.
    while time.monotonic() < deadline:
        found = [pid for pid in process_table.with_environment([mark]) if not _is_in_job(pid, inherited)]
        if not found:
            return
        for pid in found:
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(_PAUSE)


def _is_in_job(pid: int, inherited: set[bytes]) -> bool:
    """Whether a process belongs to a job that the program has submitted. Jobs inherit the mark, but are Flux's."""
    variables = process_table.environment_of(pid).split(b"\0")
    return any(variable.startswith(_OF_JOBS) and variable not in inherited for variable in variables)
