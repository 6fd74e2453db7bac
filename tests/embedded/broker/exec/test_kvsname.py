"""The name of a job's PMI space, which MPI libraries use as a name on the whole host."""

from __future__ import annotations

import re
import sys

import pytest

import pytest_flux

ASK = """
import os, socket
pmi = socket.socket(fileno=int(os.environ["PMI_FD"])).makefile("rw")
for line in ("cmd=init pmi_version=1 pmi_subversion=1", "cmd=get_my_kvsname"):
    print(line, file=pmi, flush=True)
    answer = pmi.readline()
print(answer)
"""


@pytest.mark.slow
def test_first_jobs_of_instances_have_names_of_their_own() -> None:
    names: dict[int, str] = {}
    # The id is the time of the submission since the start: it takes some instances until two have the same.
    for _ in range(100):
        # The instances of a test's fixtures never share ids.
        with pytest_flux.start(size=2, broker="embedded") as flux:
            job = flux.submit([sys.executable, "-c", ASK], tasks=2, nodes=2)
            (name,) = set(re.findall(r"kvsname=(\S+)", job.output().stdout.decode()))
        if job.id in names:
            assert names[job.id] != name
            return
        names[job.id] = name
    pytest.fail(f"no two jobs have the same id: {names}")
