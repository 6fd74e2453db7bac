"""Brokers that are killed, stopped and started on purpose."""

from __future__ import annotations

import pytest

from tests.plugin.conftest import Run


def test_brokers_one_by_one(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.flux(size=4, exit_timeout=60, attrs={"tbon.topo": "kary:0"})
        def test_kill(flux_instance):
            flux = flux_instance
            flux.wait_status("full")
            broker = flux.brokers[2]
            assert broker.is_running and "broker.info[2]" in broker.log
            broker.kill()
            assert broker.wait() == 137
            flux.wait_status("degraded")
            assert not broker.is_running and repr(broker) == "<broker 2, not running>"
            broker.start()
            flux.wait_status("full")
            assert flux.lifecycle.run.dead_brokers() == {}

        @pytest.mark.flux(size=3)
        def test_kill_the_leader(flux_instance):
            flux_instance.brokers[0].kill()
            assert flux_instance.brokers[0].wait() == 137
            # With it goes all else, and whoever knows of it: that must not show.
            assert [flux_instance.brokers[rank].wait() for rank in (0, 1, 2)] == [137, 1, 1]
            assert [repr(broker) for broker in flux_instance.brokers][2:] == ["<broker 2, not running>"]

        @pytest.mark.flux(size=2, attrs={"tbon.torpid_max": "500ms", "tbon.torpid_min": "100ms"})
        def test_stop(flux_instance):
            flux = flux_instance
            flux.brokers[1].stop()
            with pytest.raises(TimeoutError):
                flux.rpc("attr.get", {"name": "rank"}, rank=1, timeout=0.2)
            flux.brokers[1].cont()
            assert flux.rpc("attr.get", {"name": "rank"}, rank=1)["value"] == "1"

        @pytest.mark.flux(size=3, start_mode="leader", personality="system")
        def test_late_joiners(flux_instance):
            flux = flux_instance
            assert [broker.is_running for broker in flux.brokers] == [True, False, False]
            flux.wait_status("partial")
            with pytest.raises(TimeoutError, match="not full within 0.1 s: it is partial"):
                flux.wait_status("full", timeout=0.1)
            for broker in flux.brokers[1:]:
                broker.start()
            flux.wait_status("full")
        """
    )
    result.assert_outcomes(passed=4)


@pytest.mark.slow
def test_the_main_methods_of_the_fixture_work(run: Run) -> None:
    result = run(
        """
        import os, subprocess

        def test(flux_instance, tmp_path):
            flux = flux_instance
            with flux.events("hello") as events:
                flux.client.publish("hello.world", {"a": 1})
                assert events.next().topic == "hello.world"
            flux.kvs.put("key", "value")
            assert flux.run("flux kvs get key").stdout == "value\\n"
            job = flux.submit(["echo", "hi"])
            assert flux.job(job.id).result().name == "COMPLETED"
            assert flux.job(repr(job)[5:-1]).output().stdout == b"hi\\n"
            assert flux.resources["online"] == "0"
            before = dict(os.environ)
            with flux.environ():
                assert subprocess.check_output(["flux", "getattr", "size"]) == b"1\\n"
                assert os.environ["FLUX_URI"] == flux.uri
            assert dict(os.environ) == before and before["FLUX_URI"] == flux.uri
            assert repr(flux).startswith("<FluxInstance broker='embedded', at local://")
        """
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "module"])
def test_marker_for_faults(run: Run, scope: str) -> None:
    result = run(
        """
        import pytest
        from pytest_flux.faults import drain, kill

        pytestmark = [pytest.mark.flux(clock="manual", size=2), pytest.mark.flux_faults(kill(job=1, at="3m"))]

        def test_of_the_module(flux_instance):
            job = flux_instance.submit_mock("1h")
            flux_instance.clock.advance("170s")
            assert job.state == "RUN"
            flux_instance.clock.advance("10s")
            assert job.returncode == 137

        @pytest.mark.flux_faults(drain(rank=1))
        def test_nearest(flux_instance):
            assert list(flux_instance.resources["drain"]) == ["1"]
            job = flux_instance.submit_mock("1h")
            flux_instance.clock.advance("2h")
            assert job.returncode == 0

        @pytest.mark.flux_faults()
        def test_none(flux_instance):
            assert not flux_instance.resources["drain"]

        @pytest.mark.flux_faults(drain(rank=7, at="1m"))
        def test_no_such_rank(flux_instance):
            flux_instance.clock.advance("1h")

        @pytest.mark.flux_faults("drain")
        def test_no_fault(flux_instance):
            pass

        @pytest.mark.flux(clock=None)
        def test_no_clock(flux_instance):
            pass

        def test_no_instance():
            pass
        """,
        f"--flux-scope={scope}",
    )
    result.assert_outcomes(passed=5, failed=2, errors=1)
    result.stdout.fnmatch_lines(
        [
            "E *pytest_flux.faults.ImpossibleFault: drain(rank=7, *no rank 7; valid ranks: 0-1",
            "E *pytest.mark.flux_faults: expected a fault such as drain(rank=2, at='3m'), got 'drain'",
            '*::test_no_clock: kill(job=1, signal=9, at="3m") never happened: its time never came',
            "*::test_no_instance: kill(*) never happened: the test had no instance when it started",
        ]
    )


@pytest.mark.slow
def test_no_bindings_is_a_loud_skip(run: Run) -> None:
    result = run(
        """
        import sys

        def test(flux_instance, monkeypatch):
            monkeypatch.setitem(sys.modules, "flux", None)
            flux_instance.handle()
        """,
        "-rs",
    )
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["SKIPPED*cannot import Flux's Python bindings:*"])
