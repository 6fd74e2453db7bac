"""How ``check()`` grows with the failed commands of a script: ``python -m benchmarks.failed_commands``.

Prints the CPU seconds of ``check()`` for 200 and for 2,000 failures, and exits with 1 if a ratio exceeds 15.
"""

from __future__ import annotations

import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import pytest_flux

SCRIPTS = {
    "grep": "grep -q word{number} /dev/null",
    "cp": "cp missing{number} copy",
    "variable": "$COPY missing{number} copy",
    "subshell": "(cd .; cp missing{number} copy)",
    "function": "copy{number}() {{\ncp missing copy\ntrue\n}}\ncopy{number}",
    "set +e": "set +e\ncp missing{number} copy\nset -e",
}


def check_seconds(text: str, count: int) -> float:
    """Run a batch script that repeats ``text``, and return the CPU time of its ``check()``."""
    lines = ["#!/bin/bash", "COPY=cp", *(text.format(number=number) for number in range(count)), "true\n"]
    with tempfile.TemporaryDirectory() as directory, pytest_flux.start(broker="embedded", timeout=300) as flux:
        Path(directory, "job.sh").write_text("\n".join(lines))
        job = flux.job(flux.run("flux batch -n1 job.sh", cwd=directory).stdout.strip())
        job.wait()
        began = time.process_time()
        with suppress(pytest_flux.JobFailed):
            job.check()
        return time.process_time() - began


def main() -> int:
    """Print a row for each script."""
    ratios = []
    for name, text in SCRIPTS.items():
        few, many = (check_seconds(text, count) for count in (200, 2_000))
        ratios.append(many / few)
        print(f"{name:<10}{few:6.2f} s{many:6.2f} s  ratio {ratios[-1]:.1f}")
    return int(max(ratios) > 15)


if __name__ == "__main__":
    sys.exit(main())
