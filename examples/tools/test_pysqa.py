"""pysqa, unmodified: ``pip install pysqa '.[bindings]'``."""

from datetime import timedelta

import pytest

pysqa = pytest.importorskip("pysqa")


@pytest.mark.flux(cluster="site.toml", clock="manual")
def test_pysqa(flux_instance, tmp_path):
    lammps = flux_instance.program("lmp", takes="5h", stdout="Total wall time: 5:00:00\n")
    queue = pysqa.QueueAdapter(queue_type="flux")
    command = "flux run -N2 lmp -in melt.in"
    jobid = queue.submit_job(command=command, cores=96, run_time_max=6 * 3600, working_directory=str(tmp_path))
    assert queue.get_status_of_job(jobid) == "running"
    [job] = flux_instance.wait_all()
    assert queue.get_status_of_job(jobid) == "finished"
    assert (job.nodes, job.cores, job.time_limit) == (2, 96, timedelta(hours=6))
    assert [call.argv for call in lammps.calls] == [["lmp", "-in", "melt.in"]]
    assert "Total wall time" in (tmp_path / "time.out").read_text()
