"""ReFrame inside a batch job, unmodified: ``pip install reframe-hpc '.[bindings,clock]'``."""

import pytest

pytest.importorskip("reframe")
CHECK = """
import reframe as rfm, reframe.utility.sanity as sn
@rfm.simple_test
class Melt(rfm.RunOnlyRegressionTest):
    valid_systems, valid_prog_environs, executable = ["*"], ["*"], "lmp"
    sanity_patterns = sn.assert_found("Total wall time", "rfm_job.out")
"""
SITE = """site_configuration = {"systems": [{"name": "site", "hostnames": [".*"], "partitions": [
    {"name": "batch", "scheduler": "flux", "launcher": "local", "environs": ["builtin"]}]}],
    "logging": [{"level": "info", "handlers": [{"type": "stream"}]}]}"""  # Its debug log takes 10 ms per poll.


@pytest.mark.flux(cluster="site.toml", clock="manual")
def test_reframe(site, tmp_path, takes):
    site.program("lmp", takes=takes, stdout=["ERROR: Lost atoms", "Total wall time: 2:00:00"])
    (tmp_path / "check.py").write_text(CHECK)
    (tmp_path / "config.py").write_text(SITE)
    command = f"HOME={tmp_path} reframe -C config.py -c check.py --max-retries=1 --run"
    site.run(["flux", "batch", "-N4", "-t8h", "--wrap", command], check=True)
    [batch] = site.wait_all()
    assert batch.status == "COMPLETED"
    assert [job.runtime >= takes for job in batch.jobs] == [True, True]
