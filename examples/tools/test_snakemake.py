"""Snakemake, unmodified: ``pip install snakemake snakemake-executor-plugin-flux '.[bindings,clock]'``.

Add the fault ``lose(job=1, at="5m")`` to see a bug: version 0.1.1 of the plugin does not catch ``JobException``, so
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
def test_snakemake(site, tmp_path, takes):
    site.program("lmp", takes=takes, status=[1, 0], writes={"log.lammps": "done"})
    (tmp_path / "Snakefile").write_text(SNAKEFILE)
    site.run("snakemake --executor flux --jobs 10 --retries 1", check=True)
    assert [job.status for job in site.jobs] == ["FAILED", "COMPLETED"]
    assert all(job.runtime >= takes for job in site.jobs)
    assert (tmp_path / "log.lammps").read_text() == "done"
