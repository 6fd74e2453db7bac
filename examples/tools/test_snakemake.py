"""Snakemake, unmodified: ``pip install snakemake snakemake-executor-plugin-flux 'pytest-flux[bindings,clock]'``.

Add the fault ``lose(job=1, at="30m")`` to see a bug: version 0.1.1 of the plugin does not catch ``JobException``, so
Snakemake aborts in spite of ``--retries``.
"""

import pytest

pytest.importorskip("snakemake_executor_plugin_flux")
SNAKEFILE = """
rule melt:
    output: "log.lammps"
    shell: "lmp -in melt.in"
"""


@pytest.mark.flux(cluster="site.toml", clock="manual")
def test_snakemake(flux_instance, tmp_path, takes):
    flux_instance.program("lmp", takes=takes, status=[1, 0], writes={"log.lammps": "done"})
    (tmp_path / "Snakefile").write_text(SNAKEFILE)
    with flux_instance.clock.follow(processes=True):
        flux_instance.run("snakemake --executor flux --jobs 10 --retries 1", cwd=tmp_path, check=True)
    assert [job.status for job in flux_instance.jobs] == ["FAILED", "COMPLETED"]
    assert all(job.runtime >= takes for job in flux_instance.jobs)
    assert (tmp_path / "log.lammps").read_text() == "done"
