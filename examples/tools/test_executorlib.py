"""executorlib, unmodified: ``pip install executorlib '.[bindings,clock]'``."""

import sys

import pytest

pytest.importorskip("executorlib")
SCRIPT = """
import subprocess
from executorlib import FluxJobExecutor

with FluxJobExecutor(hostname_localhost=True) as executor:
    while executor.submit(subprocess.call, ["lmp", "-in", "melt.in"]).result():
        print("retrying")
"""


@pytest.mark.flux(cluster="site.toml", clock="manual")
def test_executorlib(flux_instance, tmp_path, takes):
    flux_instance.program("lmp", takes=takes, status=[1, 0])
    (tmp_path / "melt.py").write_text(SCRIPT)
    # executorlib polls a hundred times a second, and does not count its polls, so stretching them hides nothing.
    # Note that it always listens on all network interfaces.
    with flux_instance.clock.follow(processes=True, stretch=True):
        done = flux_instance.run([sys.executable, "melt.py"], cwd=tmp_path, check=True)
    assert done.stdout == "retrying\n"
    assert [job.runtime >= takes for job in flux_instance.wait_all()] == [True, True]
