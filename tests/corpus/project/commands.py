"""The half of the tool that runs ``flux`` commands."""

import os
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

POLL_SECONDS = 1800


def flux(*arguments):
    return subprocess.check_output(["flux", *map(str, arguments)], text=True).strip()


def submit(hours=3, options=()):
    """Submit the solver, with a GPU for each of its eight tasks."""
    resources = ["--nodes=4", "--ntasks=8", "--cores-per-task=8", "--gpus-per-task=1"]
    return flux("submit", *resources, "--queue=batch", f"--time-limit={hours}h", *options, "solver")


def wait(job):
    """Wait for a job and return its result, however long Flux is unreachable."""
    while True:
        try:
            if result := flux("jobs", "-no", "{result}", job):
                return result
        except subprocess.CalledProcessError:
            pass  # Flux is down.
        time.sleep(POLL_SECONDS)


def has_ended(job):
    """Ask for the job's state. Flux may have purged the job from that list, so fall back to its eventlog."""
    done = subprocess.run(["flux", "jobs", "-no", "{state}", job], capture_output=True, text=True)
    if done.returncode == 0:
        return done.stdout.strip() == "INACTIVE"
    return "clean" in flux("job", "eventlog", job).split()


def simulate():
    """Run the solver, and retry once. Return whether it has succeeded."""
    return any(wait(submit()) == "COMPLETED" for _attempt in range(2))


def simulate_and_plot():
    solver = submit()
    return wait(flux("submit", "-t5m", f"--dependency=afterok:{solver}", "plot"))


def submit_at(date):
    return submit(options=[f"--begin-time={date:%Y-%m-%d %H:%M}"])


def submit_and_wait():
    """Return only when the solver has finished. The exit code of `--wait` does not prove that."""
    done = subprocess.run(["flux", "submit", "--wait", "-t1h", "solver"], stdout=subprocess.PIPE, text=True)
    return wait(done.stdout.strip()) == "COMPLETED"


def cancel(job):
    flux("cancel", job)


def convert(name, directory, nodes=1):
    """Convert a file in a new directory, and return whether that has worked."""
    os.makedirs(directory)
    command = ["convert-mesh", name]
    flags = [f"--cwd={directory}", "--env=THREADS=4", f"--nodes={nodes}"]
    return subprocess.run(["flux", "run", *flags, *command]).returncode == 0


def mesh():
    """Run the mesher on two nodes. On a login node, get an allocation first."""
    allocate = [] if "FLUX_CONNECTOR_PATH" in os.environ else ["alloc", "--nodes=2", "flux"]
    return flux(*allocate, "run", "--nodes=2", "mesher")


def sweep():
    """Run two cases, and leave their results to the caller."""
    subprocess.run(["flux", "submit", "--wait", "--cc=1-2", "test", "{cc}", "-gt", "0"])


def count_nodes():
    return int(flux("resource", "list", "--states=all", "-no", "{nnodes}"))


def compress(name):
    return wait(flux("submit", "gzip", name))


class Archiver:
    """Like many tools, it saves its environment when it is created."""

    def __init__(self):
        self.environ = dict(os.environ)

    def archive(self, name):
        command = ["flux", "submit", "--time-limit=45m", "tar", "-cf", "results.tar", name]
        return wait(subprocess.check_output(command, env=self.environ, text=True).strip())


def log(message):
    flux("run", "sh", "-c", 'echo "$0" >&2', message)


def serve_and_connect():
    """Run a server and its client on different nodes."""
    server = flux("submit", "-N1", "-t1h", "server")
    flux("job", "wait-event", server, "start")
    host = flux("jobs", "-no", "{nodelist}", server)
    return wait(flux("submit", "-N1", "-t1h", "client", host))


@contextmanager
def monitoring():
    flux("module", "load", Path(__file__).with_name("monitor.py"))
    yield
    flux("module", "remove", "monitor")
