"""The release and the build options of a site's Flux."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.plugin.host import SessionHost
from tests.embedded.pedantic.printed import find_reports

CAPTURE = """commands:\t\t0.88.0
build-options:\t\t+ascii-only+systemd+hwloc==2.8.0
{"resource": {"config": [{"hosts": "n[1-2].invalid", "cores": "0-3"}]}}
"""


@pytest.mark.slow
def test_ascii_only_applies_to_the_whole_site_and_to_nothing_else(tmp_path, monkeypatch):
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    (tmp_path / "site.json").write_text(CAPTURE)
    with pytest_flux.start(broker="embedded", cluster=tmp_path / "site.json") as site:
        assert "+ascii-only" in site.run("flux version", check=True).stdout
        path = site.run("flux alloc -n1 flux run printenv FLUX_JOB_ID_PATH", check=True).stdout
        (job,) = site.jobs
        assert path.isascii()
        assert path == f"{site.getattr('jobid-path').rstrip('/')}/{job}/{job.jobs[0]}\n"
        with site.environ(), pytest_flux.start(broker="embedded") as other:
            assert other.run("flux submit true", check=True).stdout.startswith("ƒ")
        assert site.run("flux jobs -ano {id.f58}", check=True).stdout.strip() == str(job) == job.wait().f58


@pytest.mark.parametrize("version", ["0.89.0", "0.100.0-3-gabc"])
def test_later_releases_have_virtual_queues_and_follow_logs_to_their_end(version, monkeypatch):
    # Keep the line about a newer release out of the summary of our own run.
    monkeypatch.setattr(SessionHost, "show_other_release", lambda host, line: True)
    conf = {"queues": {"batch": {}, "quick": {"parent": "batch"}}, "pytest-flux": {"flux-version": version}}
    with pytest_flux.start(broker="embedded", conf=conf) as site:
        site.start_queue()
        job = site.submit(["true"], queue="quick")
        site.run(f"flux job eventlog --follow -p exec {job}", check=True)
        assert find_reports(site.log) == []
