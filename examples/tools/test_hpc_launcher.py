"""HPC-launcher, unmodified, on a login node: ``pip install hpc-launcher``.

If FLUX_URI is set, it assumes that it runs in an allocation and drops ``--queue``. A guest has no FLUX_URI.
"""

import pytest

pytest.importorskip("hpc_launcher")


@pytest.mark.flux(cluster="shared_site.toml", role="guest")
def test_hpc_launcher(flux_instance, tmp_path):
    train = flux_instance.program("train")
    flux_instance.run("launch --scheduler flux -N2 -n1 --queue debug train", cwd=tmp_path, check=True)
    [job] = flux_instance.wait_all()
    assert (job.status, job.queue, job.bank, job.nodes) == ("COMPLETED", "debug", "lab", 2)
    assert len(train.calls) == 1


@pytest.mark.flux(cluster="tuolumne.toml", role="guest")
def test_site_profile(flux_instance, tmp_path):
    """It chooses its profile by the host's name, which is that of the site's login node."""
    flux_instance.program("train")
    flux_instance.run("launch -N2 -n4 train", cwd=tmp_path, check=True)
    [job] = flux_instance.wait_all()
    assert (job.status, job.nodes, job.gpus) == ("COMPLETED", 2, 8)
