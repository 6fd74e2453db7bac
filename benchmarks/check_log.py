"""What ``check()`` costs on a long log: ``python -m benchmarks.check_log OTHER_PYTHON``.

Compares the CPU time for 300,000 lines with that of the pytest-flux which is installed for another interpreter.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile

LINES = {
    "steps": "step {}: residual 1.234e-05 energy -76.4 dt 0.001",
    "timestamps": "2026-01-05 12:30:01: INFO: iteration {} has converged",
    "sentences": "No better solution was found in round {}.",
    "labels": "3: rank 3: cycle {}: error 1.2e-05",
    "numbers": "{} 1.234e-05 -76.4 0.001 300.15 1.01325",
}

_MEASURE = """
import sys, time, pytest_flux
with open("input", "w") as file:
    file.writelines(sys.argv[1].format(number) + "\\n" for number in range(300_000))
with pytest_flux.start(broker="embedded") as flux:
    flux.run("flux batch -n1 --wrap cat input", check=True)
    [job] = flux.wait_all()
    started = time.process_time()
    job.check()
    print(time.process_time() - started)
"""


def measure(python: str, line: str) -> float:
    """The CPU seconds of the first ``check()`` in a process."""
    with tempfile.TemporaryDirectory() as directory:
        return float(subprocess.check_output([python, "-c", _MEASURE, line], cwd=directory, timeout=300))


def main() -> None:
    """Print the medians and their ratio for each kind of log."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other_python")
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    print(f"{'':<12}{'ours':>8}{'other':>8}{'ratio':>8}")
    for name, line in LINES.items():
        pairs = [(measure(sys.executable, line), measure(options.other_python, line)) for _ in range(options.repeats)]
        ours, other = map(statistics.median, zip(*pairs, strict=True))
        print(f"{name:<12}{ours:>6.2f} s{other:>6.2f} s{ours / other:>8.2f}")


if __name__ == "__main__":
    main()
