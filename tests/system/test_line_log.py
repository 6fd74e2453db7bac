"""Logs that accept lines while the disk is full."""

import pytest

from tests.findings.support import avoids, produces
from tests.system.small_disk import run_on_small_disk

FULL_DISK = """
import os
from pytest_flux.findings import rejection_log
from pytest_flux.findings import Finding, log

def report(text):
    rejection_log.record("disk/spools", text, "reason", None, 1.0)
    assert log.append(log.path_of({}, "local://disk/local-0"), Finding("missed-fault", text))

os.mkdir("disk/spools")
reader = log.FindingLog()
reader.open("local://disk/local-0", exclusive=True)
# The long ones fill the rest of a page, so that one is cut short.
texts = ["first", *(os.urandom(450).hex() for _ in range(6)), "last"]
report(texts[0])
os.system("cat /dev/zero >disk/filler")
for text in texts[1:-1]:
    report(text)
os.unlink("disk/filler")
report(texts[-1])
assert [each.command for each in rejection_log.read("disk/spools")] == texts
reader.read()
reader.close()
assert [each.fact for each in reader.unreported] == texts
assert os.listdir("disk") == ["spools"]
"""

NO_INODES = """
import os
from pytest_flux.findings import rejection_log
from pytest_flux.findings import Finding, log

os.mkdir("disk/spools")
reader = log.FindingLog()
reader.open("local://disk/local-0", exclusive=True)
os.system("cat /dev/zero >disk/filler; cd disk; touch $(seq 100) 2>/dev/null")
rejection_log.record("disk/spools", "true", "reason", None, 1.0)
reader.read()
log.append(log.path_of({}, "local://disk/local-0"), Finding("missed-fault", "fact"))
reader.read()
reader.close()
assert [each.code for each in reader.unreported] == ["records-lost"] * 2
"""


@avoids("records-lost")
@pytest.mark.needs("user namespaces")
def test_rejections_and_findings_survive_a_full_disk(tmp_path):
    run_on_small_disk(tmp_path, FULL_DISK)


@produces("records-lost")
@pytest.mark.needs("user namespaces")
def test_a_loss_is_reported(tmp_path):
    run_on_small_disk(tmp_path, NO_INODES)
