"""``flux_instance.jobs`` and the attributes of its jobs, on both engines."""

from __future__ import annotations

import os
import shutil
from datetime import timedelta
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.client.connection import Connection
from pytest_flux.instance.history import sources
from pytest_flux.protocol import job_archive

QUEUES = {
    "queues": {"debug": {}, "batch": {"policy": {"jobspec": {"defaults": {"system": {"duration": "2h"}}}}}},
    "policy": {"jobspec": {"defaults": {"system": {"queue": "batch"}}}},
}
FAKE = {"fake-resources": {"nnodes": 4, "cores-per-node": 8, "gpus-per-node": 2}}


@pytest.mark.slow
def test_jobs_by_any_route_in_order(engine, tmp_path):
    with pytest_flux.start(2, broker=engine, conf=QUEUES) as flux:
        assert flux.jobs == []
        flux.start_queue()
        first = flux.submit(["echo", "a b"], nodes=2, time_limit="5m", queue="debug", env={"A": "1"}, cwd=tmp_path)
        flux.run(
            f"flux exec -r1 flux submit --job-name=next --setattr=bank=lab --dependency=afterok:{first.id} true",
            check=True,
        )
        flux.submit("flux submit --urgency=hold false").result().check()
        jobs = flux.jobs
        assert [job.name for job in jobs] == ["echo", "next", "sh", "false"]
        one, two, _, held = jobs
        assert one == first
        assert (one.command, one.script, one.cwd, one.env["A"]) == (["echo", "a b"], None, str(tmp_path), "1")
        assert (one.nodes, one.tasks, one.cores, one.gpus) == (2, 2, 2, 0)
        assert (one.queue, one.bank, one.time_limit) == ("debug", None, timedelta(minutes=5))
        assert (two.queue, two.bank, two.time_limit) == ("batch", "lab", timedelta(hours=2))
        assert [each.job for each in two.dependencies] == [first]
        assert two.dependencies == [f"afterok:{first}"]
        assert f"afterok:{held}" not in two.dependencies
        assert one.jobspec["attributes"]["system"]["environment"] == one.env
        assert (two.wait(), two.nodes, len(one.hosts), one.jobs) == (0, 1, 2, [])

        assert (held.nodes, held.hosts, held.tasks) == (None, [], 1)
        flux.run(f"flux update {held} duration=1h", check=True)
        held.wait_event("jobspec-update")
        assert held.time_limit == timedelta(hours=1)


@pytest.mark.slow
def test_purged_jobs_stay(engine):
    with pytest_flux.start(broker=engine) as flux:
        flux.run("flux submit --wait --env=A=1 sh -c 'echo out; exit 3'; flux job purge -f --num-limit=0", check=True)
        later = flux.submit(["true"])
        assert flux.run("flux jobs -ano {name} --name=sh").stdout == ""
        purged, last = flux.jobs
        assert last == later
        assert (purged.name, purged.status, purged.wait(), purged.env["A"]) == ("sh", "FAILED", 3, "1")
        assert (purged.output().stdout, len(purged.hosts)) == (b"out\n", 1)
        assert purged.story().startswith("sh: failed, exit code 3\n")
        with pytest.raises(pytest_flux.FluxError, match="inactive"):
            purged.cancel()
        with pytest.raises(pytest_flux.FluxError):
            _ = flux.job(later.id + 1).name


@pytest.mark.slow
def test_inner_jobs_while_running_finished_and_purged(engine, tmp_path):
    script = "#!/bin/sh\nflux run -l echo hi\nflux alloc -n1 flux run false\necho >ready\nread line <go\n"
    (tmp_path / "job.sh").write_text(script)
    for name in ("ready", "go"):
        os.mkfifo(tmp_path / name)

    def check(job):
        echo, alloc = job.jobs
        assert (echo.command, echo.output().stdout, echo.cwd) == (["echo", "hi"], b"hi\n", str(tmp_path))
        assert [(each.name, each.status) for each in alloc.jobs] == [("false", "FAILED")]
        assert "\n    inner job" in job.story()
        return echo

    with pytest_flux.start(broker=engine, timeout=120) as flux:
        flux.run("flux batch -n1 job.sh", cwd=tmp_path, check=True)
        [job] = flux.jobs
        assert (job.name, job.script) == ("job.sh", script)
        (tmp_path / "ready").read_text()
        echo = check(job)
        (tmp_path / "go").write_text("\n")
        assert job.wait() == 0
        assert check(job) == echo
        assert echo.env["PATH"]
        flux.run("flux job purge -f --num-limit=0", check=True)
        flux.lifecycle.history._nested.clear()  # Forget what has been read already.
        check(flux.jobs[0])


@pytest.mark.slow
def test_inner_jobs_that_were_purged_or_lost(tmp_path):
    with pytest_flux.start(broker="embedded") as flux:
        big = f"flux run sh -c 'yes 0123456789 | head -c {job_archive.MAX_OUTPUT + 11}; exit 1' >/dev/null"
        flux.run(["flux", "alloc", "-n1", "sh", "-c", f"flux run true; flux job purge -f --num-limit=0; {big}"])
        flux.run("flux alloc -n1 sh -c 'flux run true; kill -9 $(flux getattr broker.pid)'")
        whole, killed = flux.jobs
        purged, verbose = whole.jobs
        assert purged.name == "true"
        with pytest.raises(pytest_flux.FluxError, match="100 bytes to each line, exceeded 1 MiB"):
            verbose.output()
        assert "0123456789" in verbose.story()
        assert [job.status for job in killed.jobs] == ["COMPLETED"]

        shutil.rmtree(flux.lifecycle.history.spools)
        flux.run("flux alloc -n1 sh -c 'flux run true; kill -9 $(flux getattr broker.pid)'")
        killed = flux.jobs[-1]
        with pytest.raises(pytest_flux.FluxError, match="were not archived: its instance was killed"):
            _ = killed.jobs
        assert flux.jobs.summary().endswith("    inner jobs: not archived\n")


@pytest.mark.slow
def test_inner_jobs_of_a_batch_job_that_times_out_or_is_canceled(tmp_path):
    with pytest_flux.start(broker="embedded", clock="manual", conf=FAKE) as flux:
        solver = flux.program("solver", takes="9h")
        flux.run("for t in 1h 5h; do flux batch -N1 -t$t --wrap flux run solver; done", cwd=tmp_path, check=True)
        short, long = flux.jobs
        flux.clock.run_until(lambda: short.state == "INACTIVE")
        long.cancel()
        with flux.clock.follow():
            assert [job.status for job in flux.wait_all()] == ["TIMEOUT", "CANCELED"]
        assert {call.job for call in solver.calls} == {*short.jobs, *long.jobs}
        assert [job.state for job in short.jobs + long.jobs] == ["INACTIVE", "INACTIVE"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("-n6 -c2", (2, 6, 12, 0)),
        ("-N2 -n4 -g1", (2, 4, 4, 4)),
        ("-N2", (2, 2, 16, 4)),
        ("-N2 --gpus-per-node=1", (2, 2, 16, 2)),
        ("-N2 --tasks-per-node=3", (2, 6, 16, 4)),
        ("-N1 --tasks-per-core=1", (1, 8, 8, 2)),
        ("-N2 -n4 -c2 --exclusive", (2, 4, 8, 4)),
    ],
)
def test_totals(fake, options, expected):
    fake.run(f"flux submit {options} --setattr=exec.test.run_duration=1s true", check=True)
    job = fake.wait_all()[-1]
    assert (job.nodes, job.tasks, job.cores, job.gpus) == expected


@pytest.fixture(scope="module")
def fake():
    with pytest_flux.start(broker="embedded", clock="manual", conf=FAKE) as flux:
        yield flux


def test_finished_and_purged_jobs_are_not_requested_again(monkeypatch):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.run("flux submit --cc=1-4 --mock=1m true", check=True)
        flux.wait_all()
        flux.run("flux job purge -f --num-limit=2", check=True)
        rpc = mock.create_autospec(Connection.rpc, side_effect=Connection.rpc)
        monkeypatch.setattr(Connection, "rpc", rpc)
        for _ in range(2):
            assert [(job.name, job.status) for job in flux.jobs] == [("true", "COMPLETED")] * 4
        assert [call.args[1] for call in rpc.call_args_list].count("job-info.lookup") == 2


@pytest.mark.slow
def test_a_listing_of_purged_jobs_only_holds_for_its_connection():
    with (
        pytest_flux.start(broker="embedded", clock="manual") as old,
        pytest_flux.start(broker="embedded", clock="manual") as new,
    ):
        # The ids collide, as they may outside pytest.
        new.rpc("job-ingest.generator", {"id": 0})
        purged, live = (flux.submit([name]) for flux, name in ((old, "true"), (new, "false")))
        assert purged.id == live.id
        old.wait_all()
        old.run("flux job purge -f --num-limit=0", check=True)
        assert [job.name for job in old.jobs] == ["true"]
        history = old.lifecycle.history
        with mock.patch.object(history, "connect", new.lifecycle.history.connect):
            assert old.job(live.id).name == "false"


@pytest.mark.slow
def test_order_while_the_clock_stands_still():
    with pytest_flux.start(2, broker="embedded", clock="manual") as flux:
        flux.run("for r in 1 0 1; do flux exec -r$r flux submit --urgency=0 --job-name=$((i=i+1)) true; done")
        assert [job.name for job in flux.jobs] == ["1", "2", "3"]


@pytest.mark.slow
def test_jobs_of_an_earlier_run_are_listed_as_saved(tmp_path):
    for name, expected in (("old", [("old", False)]), ("new", [("old", True), ("new", False)])):
        with pytest_flux.start(broker="embedded", attrs={"statedir": str(tmp_path)}) as flux:
            flux.submit(["true"], name=name).wait()
            assert [(job.name, job.is_saved) for job in flux.jobs] == expected


@pytest.mark.slow
def test_only_new_jobs_are_read_unless_others_were_purged(engine):
    with pytest_flux.start(broker=engine) as flux:
        flux.run("flux submit --quiet --urgency=0 --cc=1-20 true", check=True)
        expected = list(flux.jobs)
        with mock.patch.object(sources, "submit_times", wraps=sources.submit_times) as read_all:
            expected += [flux.submit(["true"], urgency=0) for _ in range(2)]
            assert (flux.jobs, read_all.call_count) == (expected, 0)
            # The count rises by one, but two jobs are new.
            expected[0].cancel()
            flux.run(f"flux job purge --force {expected[0]}", check=True)
            expected += [flux.submit(["true"], urgency=0) for _ in range(2)]
            assert (flux.jobs, read_all.call_count) == (expected, 1)
            flux.run("flux jobtap remove .history", check=True)
            expected.append(flux.submit(["true"], urgency=0))
            assert (flux.jobs, read_all.call_count) == (expected, 2)


@pytest.mark.slow
def test_check_of_a_plain_job_lists_no_jobs():
    with pytest_flux.start(broker="embedded") as flux, mock.patch.object(sources, "submit_times") as read_all:
        flux.submit(["true"]).check()
    read_all.assert_not_called()
