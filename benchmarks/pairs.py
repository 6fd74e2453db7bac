"""Timing two commands against each other: in turn, in one run, so that a machine that slows down slows both."""

from __future__ import annotations

import statistics
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple


class Comparison(NamedTuple):
    """Medians in seconds, and the median of the ratios of the pairs."""

    ours: float
    theirs: float
    ratio: float


def run(command: Sequence[str], environ: Mapping[str, str] | None = None) -> float:
    """Seconds that a command takes from start to end. CalledProcessError if it fails."""
    started = time.perf_counter()
    with subprocess.Popen(command, env=environ, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        # wait(timeout=) polls, which would round the time up to a multiple of 50 ms.
        limit = threading.Timer(120, process.kill)
        limit.start()
        try:
            process.wait()
            seconds = time.perf_counter() - started
        finally:
            limit.cancel()
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return seconds


def compare(
    ours: Sequence[str],
    theirs: Sequence[str],
    rounds: int,
    ours_environ: Mapping[str, str] | None = None,
    theirs_environ: Mapping[str, str] | None = None,
) -> Comparison:
    """Run both once to warm up, then in turn."""
    run(ours, ours_environ)
    run(theirs, theirs_environ)
    pairs = [(run(ours, ours_environ), run(theirs, theirs_environ)) for _ in range(rounds)]
    return Comparison(
        statistics.median(pair[0] for pair in pairs),
        statistics.median(pair[1] for pair in pairs),
        statistics.median(pair[0] / pair[1] for pair in pairs),
    )
