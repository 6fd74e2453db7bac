"""How much longer the tools in examples/tools take with two-hour jobs than with instant ones.

Run ``python -m benchmarks.tools [--pairs N] [TOOL...]``. Each time includes the start and exit of pytest. Tools that
are not installed are skipped.
"""

import argparse
import statistics
import subprocess
import sys
import time
from pathlib import Path

EXAMPLES = Path(__file__).parent.parent / "examples" / "tools"
TOOLS = ("snakemake", "maestro", "executorlib", "reframe")


def measure(tool, hours):
    """Return the seconds that one example takes, or None if it is skipped."""
    command = [sys.executable, "-m", "pytest", "-q", f"--hours={hours}", f"test_{tool}.py"]
    begin = time.perf_counter()
    done = subprocess.run(command, cwd=EXAMPLES, capture_output=True, text=True)
    if " skipped" in done.stdout:
        return None
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return time.perf_counter() - begin


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tools", nargs="*", default=TOOLS, metavar="TOOL")
    parser.add_argument("--pairs", type=int, default=1)
    options = parser.parse_args()
    for tool in options.tools:
        pairs = [(measure(tool, 0), measure(tool, 2)) for _ in range(options.pairs)]
        if None in pairs[0]:
            print(f"{tool:12} not installed")
            continue
        instant, long = map(statistics.median, zip(*pairs, strict=True))
        ratio = statistics.median(long / instant for instant, long in pairs)
        print(f"{tool:12} instant {instant:5.1f} s   two hours {long:5.1f} s   ratio {ratio:.2f}", flush=True)


if __name__ == "__main__":
    main()
