"""Maestro with its detached conductor, unmodified: ``pip install '.[bindings,clock]'``.

maestrowf 1.2 needs Python 3.13 or older, so install it apart: ``pipx install --python python3.13 maestrowf``.
"""

import shutil
import time

import pytest

if not shutil.which("maestro"):
    pytest.skip("maestro is not on PATH", allow_module_level=True)

STUDY = """
description: {name: sweep, description: One temperature}
batch: {type: flux, host: site, bank: lab, queue: batch}
study:
- name: melt
  description: Melt, and restart after the time limit
  run: {cmd: $(LAUNCHER) lmp -in melt, restart: $(LAUNCHER) lmp -in restart, nodes: 2, procs: 4, walltime: LIMIT}
"""


@pytest.mark.flux(cluster="site.toml", clock="manual")
def test_maestro(site, tmp_path, takes):
    lammps = site.program("lmp", takes=["1d", takes])
    (tmp_path / "study.yaml").write_text(STUDY.replace("LIMIT", str(takes.seconds // 60 + 5)))
    site.run("maestro run -y -o out study.yaml", check=True)
    while "FINISHED" not in "".join(path.read_text() for path in tmp_path.glob("out/status.csv")):
        time.sleep(600)
    assert [job.status for job in site.jobs] == ["TIMEOUT", "COMPLETED"]
    assert [call.argv[-1] for call in lammps.calls] == ["melt", "restart"]
