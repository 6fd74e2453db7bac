"""Maestro, unmodified: ``pip install maestrowf 'pytest-flux[bindings,faults]'``."""

import pytest

maestro = pytest.importorskip("maestrowf.maestro")
STUDY = """
description: {name: sweep, description: Two temperatures}
batch: {type: flux, host: site, bank: lab, queue: batch}
study: [{name: melt, description: Melt, run: {cmd: $(LAUNCHER) lmp -var T $(T), nodes: 2, procs: 4, walltime: 180}}]
global.parameters: {T: {values: [300, 600], label: T.%%}}
"""


@pytest.mark.flux(cluster="site.toml", clock="manual")
def test_maestro(flux_instance, tmp_path, monkeypatch):
    lammps = flux_instance.program("lmp", takes="2h", writes={"log.lammps": "done"})
    (tmp_path / "study.yaml").write_text(STUDY)
    monkeypatch.setattr("sys.argv", f"maestro run -y -fg -s 600 -o {tmp_path}/out {tmp_path}/study.yaml".split())
    with flux_instance.environ(), flux_instance.clock.follow(), pytest.raises(SystemExit, match=r"^0$"):
        maestro.main()
    assert [(job.status, job.nodes, job.jobs[0].tasks) for job in flux_instance.jobs] == [("COMPLETED", 2, 4)] * 2
    assert sorted(call.argv[-1] for call in lammps.calls) == ["300", "600"]
    assert (tmp_path / "out/melt/T.300/log.lammps").exists()
