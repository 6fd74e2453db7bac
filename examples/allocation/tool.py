"""A tool that runs inside an allocation. It knows nothing about pytest-flux."""

import subprocess

SECONDS_PER_CHUNK = 20 * 60
ATTEMPTS = 2


def simulate(chunks):
    """Solve one chunk after another on all nodes, while there is time. Return the chunks that are left."""
    nodes = flux("resource", "list", "--states=free", "-no", "{nnodes}")
    for position, chunk in enumerate(chunks):
        for _ in range(ATTEMPTS):
            if int(flux("job", "timeleft")) < SECONDS_PER_CHUNK:
                return chunks[position:]
            if subprocess.run(["flux", "run", f"-N{nodes}", "solver", chunk], check=False).returncode == 0:
                break
        else:
            raise RuntimeError(f"chunk {chunk} has failed {ATTEMPTS} times")
    return []


def flux(*arguments):
    return subprocess.check_output(["flux", *arguments], text=True).strip()
