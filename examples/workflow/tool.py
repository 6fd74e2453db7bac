"""A small workflow tool. It knows nothing about pytest-flux: it runs `flux`, and polls every ten minutes."""

import shlex
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

POLL_INTERVAL = 600
FINISHED = {"COMPLETED", "FAILED", "CANCELED", "TIMEOUT"}


class WorkflowError(Exception):
    pass


@dataclass(frozen=True)
class Step:
    name: str
    command: str
    options: str = "-n1"
    after: tuple[str, ...] = ()
    batch: bool = False


PREPARE = Step("prepare", "mesher --out mesh.dat", "-n1 -t 30m")
RELAX = Step("relax", "flux run -N4 -n16 -g1 solver --input mesh.dat", "-N4 -q gpu -t 3h", ("prepare",), batch=True)
CHECK = Step("check", "lint-mesh mesh.dat", "-n2 -c4", ("prepare",))
REPORT = Step("report", "plot energy.txt", after=("relax", "check"))


def relax(directory):
    """Run the solver, and return the energy that it found."""
    run([RELAX], directory)
    return float(Path(directory, "energy.txt").read_text())


def campaign(directory):
    run([PREPARE, RELAX, CHECK, REPORT], directory)


def run(steps, directory, attempts=2):
    """Submit all steps at once. Submit those that did not complete again, unless somebody canceled one."""
    for _ in range(attempts):
        ids = {}
        for step in steps:
            ids[step.name] = submit(step, directory, [ids[name] for name in step.after if name in ids])
        statuses = dict(zip(ids, wait(list(ids.values())), strict=True))
        steps = [step for step in steps if statuses[step.name] != "COMPLETED"]
        if not steps:
            return
        if "CANCELED" in statuses.values():
            break
    raise WorkflowError(", ".join(f"{step.name}: {statuses[step.name]}" for step in steps))


def submit(step, directory, dependencies):
    options = [f"--job-name={step.name}", f"--cwd={directory}"]
    options += [f"--dependency=afterok:{jobid}" for jobid in dependencies]
    if not step.batch:
        return flux("submit", *options, *shlex.split(step.options), *shlex.split(step.command))
    script = Path(directory, f"{step.name}.sh")
    script.write_text(f"#!/bin/sh\n#flux: {step.options}\n{step.command}\n")
    return flux("batch", *options, str(script))


def wait(ids):
    while True:
        statuses = dict(line.split() for line in flux("jobs", "-no", "{id} {status}", *ids).splitlines())
        if set(statuses.values()) <= FINISHED:
            return [statuses[jobid] for jobid in ids]
        time.sleep(POLL_INTERVAL)


def flux(*arguments):
    done = subprocess.run(["flux", *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise WorkflowError(done.stderr.strip())
    return done.stdout.strip()
