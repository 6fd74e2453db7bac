"""A tool that runs inside an allocation. It knows nothing about pytest-flux."""

import subprocess
import time

SECONDS_PER_CHUNK = 30 * 60
POLL_SECONDS = 180
ATTEMPTS = 2
ACTIVE = {"DEPEND", "PRIORITY", "SCHED", "RUN", "CLEANUP"}


def simulate(chunks):
    """Solve one chunk after another on the free nodes, while there is time. Return the chunks that are left."""
    for position, chunk in enumerate(chunks):
        for _ in range(ATTEMPTS):
            if int(flux("job", "timeleft")) < SECONDS_PER_CHUNK:
                return chunks[position:]
            if solve(chunk) == "COMPLETED":
                break
        else:
            raise RuntimeError(f"chunk {chunk} has failed {ATTEMPTS} times")
    return []


def solve(chunk):
    """Submit a step, poll it until it has finished, and return its status."""
    nodes = flux("resource", "list", "--states=free", "-no", "{nnodes}")
    step = flux("submit", f"-N{nodes}", "solver", chunk)
    while (status := flux("jobs", "-no", "{status}", step)) in ACTIVE:
        time.sleep(POLL_SECONDS)
    return status


def flux(*arguments):
    return subprocess.check_output(["flux", *arguments], text=True).strip()
