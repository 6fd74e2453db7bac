"""The time that ``--flux-verify`` adds to a run, against the time that the real Flux needs for the same requests.

Run as ``python -m benchmarks.verify [--scheduler fluxion] [--requests N] [--rounds N]``, with a real `flux` on PATH.
The real Flux gets all requests at once, as mock jobs that finish immediately. The budget is one start and stop of it,
plus 1.5 times the time for the jobs.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest_flux
from pytest_flux.client.jobspec import from_command

_ROOT = Path(__file__).parents[1]
_SITE = _ROOT / "examples" / "workflow" / "site.toml"
_FACTOR = 1.5
_TEST = "from benchmarks.verify import run_jobs\n\ndef test_jobs(flux_instance):\n    run_jobs(flux_instance, {})\n"


def run_jobs(flux: pytest_flux.FluxInstance, count: int) -> None:
    """Run mock jobs, no two of which ask for the same resources."""
    requests = []
    for number in range(count):
        jobspec = from_command(["true"])
        [slot] = jobspec["resources"]
        slot["count"], slot["with"][0]["count"] = 1 + number // 50, 1 + number % 50
        jobspec["attributes"]["system"]["exec"] = {"test": {"run_duration": "0.001s"}}
        requests.append(flux.client.jobs.begin_submit(jobspec))
    for request in requests:
        request.get()
    flux.client.rpc("job-manager.drain").get(600)


def real_seconds(scheduler: str, count: int) -> tuple[float, float]:
    """The time to start and stop a real Flux, and the time for its jobs."""
    began = time.perf_counter()
    pytest_flux.start(broker="system", scheduler=scheduler, cluster=_SITE).stop()
    start = time.perf_counter() - began
    with pytest_flux.start(broker="system", scheduler=scheduler, cluster=_SITE) as flux:
        began = time.perf_counter()
        run_jobs(flux, count)
        return start, time.perf_counter() - began


def added_seconds(scheduler: str, count: int) -> float:
    """How much longer pytest takes with the option."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "test_jobs.py").write_text(_TEST.format(count))
        command = [sys.executable, "-m", "pytest", directory, f"--rootdir={directory}", "--flux-broker=embedded"]
        command += [f"--flux-scheduler={scheduler}", f"--flux-cluster={_SITE}"]
        seconds = []
        for options in [], ["--flux-verify"]:
            began = time.perf_counter()
            done = subprocess.run([*command, *options], cwd=_ROOT, capture_output=True, text=True, check=True)
            seconds.append(time.perf_counter() - began)
    assert f"{count} requests of 1 test agree" in done.stdout, done.stdout
    return seconds[1] - seconds[0]


def main() -> int:
    """Print the medians; 1 if the budget is exceeded."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scheduler", choices=("simple", "fluxion"), default="simple")
    parser.add_argument("--requests", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    load = options.scheduler, options.requests
    rounds = [(added_seconds(*load), *real_seconds(*load)) for _ in range(options.rounds)]
    added, start, jobs = (statistics.median(times) for times in zip(*rounds, strict=True))
    ratio = (added - start) / jobs
    verdict = "  OVER BUDGET" if ratio > _FACTOR else ""
    print(
        f"(verify {added:.1f} s - start {start:.1f} s) / jobs {jobs:.1f} s = {ratio:.2f}, budget {_FACTOR}{verdict}"
    )
    return int(ratio > _FACTOR)


if __name__ == "__main__":
    sys.exit(main())
