"""Maestro, unmodified, as an ordinary user. Install it as for ``test_maestro.py``.

The two mistakes would go unnoticed if the test ran as the owner of an instance without banks.
"""

import shutil

import pytest

if not shutil.which("maestro"):
    pytest.skip("maestro is not on PATH", allow_module_level=True)

pytestmark = pytest.mark.flux(cluster="shared_site.toml", role="guest")

STUDY = """
description: {{name: melt, description: One step}}
batch: {{type: flux, host: site, bank: {bank}, queue: debug}}
study:
  - name: melt
    description: Melt
    run: {{cmd: $(LAUNCHER) lmp, nodes: 1, procs: 1, walltime: 30, priority: {priority}}}
"""


def run_study(flux_instance, directory, bank="lab", priority="medium"):
    flux_instance.program("lmp")
    (directory / "study.yaml").write_text(STUDY.format(bank=bank, priority=priority))
    return flux_instance.run("maestro run -y -fg -s 1 -o out study.yaml", cwd=directory, timeout=120)


def test_study(flux_instance, tmp_path):
    assert run_study(flux_instance, tmp_path).returncode == 0
    [job] = flux_instance.jobs
    assert (job.status, job.queue, job.bank) == ("COMPLETED", "debug", "lab")


@pytest.mark.parametrize(
    ("mistake", "reason"),
    [
        ({"bank": "nosuch"}, "cannot find user/bank"),
        ({"priority": "high"}, "only the instance owner can submit with urgency >16"),
    ],
)
def test_rejected_study(flux_instance, tmp_path, mistake, reason):
    done = run_study(flux_instance, tmp_path, **mistake)
    assert done.returncode == 2
    assert reason in done.stdout + done.stderr
    assert flux_instance.jobs == []
