"""Commands read ``--`` and doubled braces as flux-core does, so that their harmless uses still work."""

import json

import pytest

import pytest_flux
from pytest_flux.protocol import release_policy
from tests.findings.support import recorded

pytestmark = pytest.mark.slow

BATCHES = {
    "-- job.sh a": ["--", "job.sh", "a"],
    "--job-name=x -- job.sh": ["x", "job.sh"],
    "job.sh -- a": ["job.sh", "--", "a"],
    "--wrap -- echo a": ["echo", "a"],
}
"""The job's name and the script's arguments."""

FORMATS = {
    "jobs -no '{{name}}'": None,
    "jobs -no '{name} }}'": None,
    "jobs --name=absent -no '{{name}}'": "",
    "jobs -no '{{{name}}}'": "{0.name}\n",
    "jobs -o '{{{{{name}}}}}'": "{NAME}\n{true}\n",
    "jobs -no '{{{{ +:{name} }}}}'": None,
    "jobs -no '{{{{{{{{ +:{name} }}}}}}}}'": "{ true }\n",
    "resource list -s free -no '{{{{{state}}}}}'": "{free}\n",
    "resource status -no '{{{{{state}}}}}'": None,
    "resource status -no '{{{{{{{{{state}}}}}}}}}'": "{avail}\n",
    "resource status -no '{{0.nnodes}}'": "1\n",
    "resource drain -no '{{0.ranks}}'": "",
    "resource status -o '{{0.nnodes}}'": None,
}
"""The output, or None for an error."""


@pytest.fixture(autouse=True)
def _script(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.sh").write_text("#!/bin/sh\ntrue\n")


@pytest.mark.since(release_policy.NEWEST)
def test_both_brokers_agree(engine):
    with pytest_flux.start(broker=engine) as flux:
        for words, expected in BATCHES.items():
            jobspec = json.loads(flux.run(f"flux batch -n1 --dry-run {words}", check=True).stdout)
            assert [jobspec["attributes"]["system"]["job"]["name"], *jobspec["tasks"][0]["command"][3:]] == expected
        flux.submit(["true"], urgency=0).info()
        for words, expected in FORMATS.items():
            done = flux.run(f"flux {words}")
            assert (done.returncode, done.stdout) == (int(expected is None), expected or ""), words
            assert "Traceback" not in done.stderr


def test_only_the_pitfalls_are_explained():
    with pytest_flux.start(broker="embedded") as flux:
        with recorded() as found:
            for words in ("job.sh -- a", "--wrap -- echo a"):
                flux.run(f"flux batch -n1 --dry-run {words}", check=True)
            flux.run("flux jobs -o '[{name}]{id}'", check=True)
        assert found == []
        with recorded() as found:
            flux.run("flux batch -n1 --dry-run -- job.sh && flux jobs -o '{{{name}}}'", check=True)
        assert [each.code for each in found] == ["flux-pitfall"] * 2
