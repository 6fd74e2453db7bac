"""``cluster=`` in markers and options, and ``flux-start --cluster``."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.protocol import changes
from tests.launcher.sites import SITE
from tests.plugin.conftest import Run

HAS_SITE = """
def test_site(flux_instance):
    assert flux_instance.rpc("resource.status")["R"]["execution"]["nodelist"] == ["debug[1-2],gpu[1-100]"]
"""
SINCE = pytest.mark.since(changes.FAKE_NODES)


@SINCE
def test_site_has_its_nodes_queues_and_limits(engine: str, tmp_path: Path) -> None:
    (tmp_path / "site.toml").write_text(SITE)
    conf = {"queues": {"gpu": {"policy": {"limits": {"duration": "1h"}}}}}
    with pytest_flux.start(broker=engine, cluster=tmp_path / "site.toml", conf=conf, scheduler="simple") as site:
        listed = site.run("flux resource list -s free -no '{queue} {nodelist} {ncores} {ngpus}'", text=True).stdout
        assert sorted(listed.splitlines()) == ["debug debug[1-2] 8 0", "gpu gpu[1-100] 6400 400"]
        job = site.submit_mock(0.01, queue="gpu", nodes=100, requires="host:gpu[1-100]")
        assert (job.wait(), job.info()["nodelist"]) == (0, "gpu[1-100]")
        for queue, limit in (("debug", "30m"), ("gpu", "1h")):
            assert (
                f"exceeds policy limit of {limit}" in site.run(f"flux submit -q {queue} -t 2h true", text=True).stderr
            )


@pytest.mark.slow
def test_marker_finds_the_file_near_the_test(pytester: pytest.Pytester, run_pytest: Run) -> None:
    marked = f"import pytest\n@pytest.mark.flux(cluster='site.toml'){HAS_SITE}"
    pytester.makepyfile(**{"a/test_next_to_it": marked, "a/b/test_below_it": marked})
    (pytester.path / "a" / "site.toml").write_text(SITE)
    run_pytest("--flux-broker=embedded").assert_outcomes(passed=2)


@pytest.mark.slow
def test_option_and_ini_setting(pytester: pytest.Pytester, run_pytest: Run) -> None:
    pytester.makepyfile(**{"a/test_it": HAS_SITE})
    (pytester.path / "a" / "site.toml").write_text(SITE)
    (pytester.path / "a" / "pytest.ini").write_text("[pytest]\nflux_cluster = site.toml\nflux_broker = embedded")
    run_pytest("a").assert_outcomes(passed=1)
    result = run_pytest("a", "--flux-cluster=site.toml")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["ERROR: flux: cluster: *0/site.toml: No such file or directory"])


@pytest.mark.slow
def test_mistake_in_the_file_of_a_marker(pytester: pytest.Pytester, run_pytest: Run) -> None:
    pytester.makepyfile(f"import pytest\n@pytest.mark.flux(cluster='site.toml'){HAS_SITE}")
    (pytester.path / "site.toml").write_text(SITE.replace("30m", "soon"))
    result = run_pytest("--flux-broker=embedded")
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*cluster: */site.toml:14: queues.debug.policy.limits.duration: *"])


@SINCE
@pytest.mark.system_flux
def test_real_tasks_on_real_brokers_are_skipped(pytester: pytest.Pytester, run_pytest: Run, system_flux: str) -> None:
    (pytester.path / "site.toml").write_text(SITE)
    pytester.makepyfile("""
        import pytest
        @pytest.mark.parametrize("program", ["true", "false"])
        def test_task(flux_instance, program):
            assert bool(flux_instance.submit([program], queue="gpu").result()) == (program == "true")
        def test_mock(flux_instance):
            assert flux_instance.submit_mock(0.01, queue="gpu").result()
    """)
    result = run_pytest(f"--flux-broker={system_flux}", "--flux-cluster=site.toml", "--flux-scheduler=simple", "-rs")
    result.assert_outcomes(passed=1, skipped=2)
    result.stdout.fnmatch_lines(["SKIPPED*real brokers run only mock jobs*"])


@pytest.mark.slow
def test_flux_start(tmp_path: Path) -> None:
    (tmp_path / "site.toml").write_text(SITE)
    start = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded"]
    command = [*start, f"--cluster={tmp_path}/site.toml", "flux", "run", "-q", "gpu", "hostname"]
    assert subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True) == "gpu1\n"


@pytest.mark.slow
def test_lost_fake_node_is_no_reason_to_skip(pytester: pytest.Pytester, run_pytest: Run) -> None:
    (pytester.path / "site.toml").write_text(SITE)
    pytester.makepyfile("""
        from pytest_flux.faults import lose
        def test_it(flux_instance):
            job = flux_instance.submit(["sleep", "1000"], queue="gpu", requires="rank:50")
            job.wait_event("start")
            flux_instance.faults.add(lose(rank=50, lasts=None))
            assert job.result()
    """)
    result = run_pytest("--flux-broker=embedded", "--flux-cluster=site.toml")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*node failure on gpu49 (rank 50)*"])


@pytest.mark.slow
@pytest.mark.since(changes.FAKE_NODES)
def test_site_with_several_brokers(engine, tmp_path):
    (tmp_path / "site.toml").write_text('[[resource.config]]\nhosts = "node[1-3]"\ncores = "0"\n')
    with pytest_flux.start(2, broker="auto", cluster=tmp_path / "site.toml") as flux:
        assert flux.submit(["true"], nodes=2).wait() == 0
