"""Brokers that agree on a time which the test moves."""

from __future__ import annotations

import contextlib
import dataclasses
import errno
import hashlib
import json
import math
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import flux_instance
from pytest_flux.client import Flux, Rpc
from pytest_flux.client.jobspec import MOCK_COMMAND, from_command, set_mock
from pytest_flux.clock.clock import ClockError
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import CANCELED, COMPLETED
from tests.embedded.broker.clock.eventlogs import eventlog

RUN, INACTIVE = 16, 64
FOUR_NODES = {"fake-resources": {"nnodes": 4, "cores-per-node": 4}}
START = datetime(2000, 1, 1, tzinfo=UTC)


single = flux_instance(broker="embedded", clock="manual", conf=FOUR_NODES, scope="module", name="single")
four = flux_instance(
    size=4, broker="embedded", clock="manual", attrs={"tbon.topo": "kary:1"}, scope="module", name="four"
)
jumping = flux_instance(size=2, cores=2, broker="embedded", clock="auto", scope="module", name="jumping")


@pytest.fixture(params=[0, 1], ids=["single", "four"])
def instance(request: pytest.FixtureRequest, single: FluxInstance, four: FluxInstance) -> FluxInstance:
    return (single, four)[request.param]


@pytest.mark.slow
def test_time_stands_still(instance: FluxInstance) -> None:
    before = instance.clock.now()
    assert instance.submit(["true"]).result().success
    assert instance.clock.now() == before


@pytest.mark.slow
def test_advance_returns_after_a_timed_out_job_is_cleaned_up_and_the_next_has_started(instance: FluxInstance) -> None:
    size = instance.size
    job = instance.submit(["sleep", "inf"], nodes=size, num_tasks=size, exclusive=True, time_limit="8h")
    following = instance.submit_mock("1h", nodes=4, num_tasks=4, exclusive=True)
    begin = instance.clock.now()
    assert instance.clock.next_event() == begin + timedelta(hours=8)
    instance.clock.advance("8h")
    assert job.info()["state"] == INACTIVE
    assert job.info()["exception_type"] == "timeout"
    assert following.info()["t_run"] == (begin + timedelta(hours=8)).timestamp()
    instance.clock.advance(timedelta(hours=1))
    assert following.info()["t_inactive"] == instance.clock.now().timestamp()


def test_each_event_has_its_own_time(instance: FluxInstance) -> None:
    begin = instance.clock.now()
    jobs = [instance.submit_mock(f"{hours}h", nodes=1) for hours in (5, 1, 3)]
    instance.clock.advance("1d")
    for job, hours in zip(jobs, (5, 1, 3), strict=True):
        assert job.info()["t_inactive"] == (begin + timedelta(hours=hours)).timestamp()
    assert instance.clock.now() == begin + timedelta(days=1)
    assert instance.clock.next_event() is None


def test_run_until(instance: FluxInstance) -> None:
    begin = instance.clock.now()
    first, second = instance.submit_mock("1h"), instance.submit_mock("2h")
    instance.clock.run_until(lambda: first.info()["state"] == INACTIVE)
    assert instance.clock.now() == begin + timedelta(hours=1)
    with pytest.raises(ClockError, match="takes longer than 10m"):
        instance.clock.run_until(lambda: False, limit="10m")
    with pytest.raises(ClockError, match="nothing more is due"):
        instance.clock.run_until(lambda: False)
    assert second.info()["state"] == INACTIVE


def test_clock_at_runs_a_request_at_the_given_time(instance: FluxInstance) -> None:
    """The request runs after other events due at that time, returns errors as usual, and can be canceled."""
    begin = instance.clock.now().timestamp()
    job = instance.submit_mock("1h")
    lookup = {"id": job.id, "attrs": ["state"]}
    requests: list[tuple[float, str, dict[str, object]]] = [
        (3601.5, "clock.now", {}),
        (3600.0, "job-list.list-id", lookup),
        (3599.0, "job-list.list-id", lookup),
        (7200.0, "clock.now", {}),
        (10.0, "no.service", {}),
    ]
    rpcs = [
        instance.client.rpc("clock.at", {"time": begin + after, "topic": topic, "payload": payload}, nodeid=0)
        for after, topic, payload in requests
    ]
    instance.clock.advance("90m")
    now, ended, running, later, unknown = rpcs
    assert now.get()["now"] == begin + 3601.5
    assert [rpc.get()["job"]["state"] for rpc in (running, ended)] == [RUN, INACTIVE]
    assert not later.is_ready()
    with pytest.raises(FluxError, match=r"No service matching no\.service"):
        unknown.get()
    later.cancel("clock.cancel")
    with pytest.raises(FluxError, match="No data"):
        later.get()
    assert instance.clock.next_event() is None


def test_requests_of_a_client_that_has_left(single: FluxInstance) -> None:
    with Flux(single.uri) as client:
        request = {"time": single.clock.now().timestamp() + 60, "topic": "clock.now", "payload": {}}
        client.rpc("clock.at", request)
        client.rpc("clock.now").get()
        assert single.clock.next_event() is not None
    while single.clock.next_event() is not None:
        """The broker has not noticed yet."""


def test_log_timestamps_on_all_ranks_follow_the_advanced_clock(four: FluxInstance) -> None:
    four.clock.advance("90m")
    now = four.clock.now()
    for rank in range(4):
        four.rpc("module.remove", {"name": "heartbeat"}, rank=rank)
        four.rpc("module.load", {"path": "heartbeat", "args": []}, rank=rank)
        rpc = four.client.rpc("log.dmesg", {"follow": False, "nobacklog": False}, nodeid=rank, streaming=True)
        while b"insmod heartbeat" not in (line := rpc.get_message().payload or b""):
            pass
        assert now.strftime("%Y-%m-%dT%H:%M:%S").encode() in line


def test_a_process_holds_no_time_back_in_manual_mode(single: FluxInstance) -> None:
    job = single.submit(["sleep", "inf"])
    single.clock.advance("1d")
    job.cancel()
    assert not job.result().success


def test_wrong_requests(single: FluxInstance) -> None:
    with pytest.raises(ClockError, match="cannot move the clock back"):
        single.clock.advance_to(START - timedelta(days=1))
    with pytest.raises(ValueError, match="time zone"):
        single.clock.advance_to(datetime(2100, 1, 1))  # noqa: DTZ001
    with pytest.raises(ValueError, match="invalid duration 'soon'"):
        single.clock.advance("soon")
    with pytest.raises(ValueError, match=">= 0"):
        single.clock.advance(-1)
    for endless in (math.inf, math.nan, "infinity"):
        with pytest.raises(ValueError, match="finite"):
            single.clock.advance(endless)
    with pytest.raises(ClockError, match="manual or auto"):
        single.clock.mode = "fast"


def test_run_until_raises_if_its_condition_is_never_met(single: FluxInstance) -> None:
    begin = single.clock.now()
    with pytest.raises(ClockError, match="nothing more is due"):
        single.clock.run_until(lambda: False)
    single.submit_mock("1h")
    with pytest.raises(ClockError, match="nothing more is due"):
        single.clock.run_until(lambda: False, limit="1d")
    single.submit_mock("2d")
    with pytest.raises(ClockError, match="condition is not met"):
        single.clock.run_until(lambda: False, limit="1d")
    single.clock.advance("2d")
    assert single.clock.now() - begin <= timedelta(days=4)


@pytest.mark.slow
def test_real_and_mock_jobs_depend_on_each_other(instance: FluxInstance) -> None:
    begin = instance.clock.now()
    first = instance.submit_mock("1h")
    real = instance.submit(["sleep", "inf"], dependency=f"afterok:{first.id}", time_limit="1h")
    last = instance.submit_mock("1h", dependency=f"afternotok:{real.id}")
    instance.clock.advance("1h")
    assert "start" in eventlog(instance, real.id)
    instance.clock.advance("1h")
    assert real.info()["exception_type"] == "timeout"
    instance.clock.advance("1h")
    assert last.result().success
    assert last.info()["t_inactive"] == (begin + timedelta(hours=3)).timestamp()


@pytest.mark.slow
def test_a_nested_instance_has_the_time_limit_of_its_job(four: FluxInstance) -> None:
    script = "flux run -t 30m echo inner; flux run -t 3h true"
    done = four.run(f"flux run -t 2h flux start sh -c '{script}'")
    assert done.stdout == "inner\n"
    assert "job duration (3h) exceeds remaining instance lifetime (2h)" in done.stderr


def scenario(instance: FluxInstance) -> str:
    """Jobs that wait for each other, fail, end by their limit and are drained; a digest of all event logs."""
    clock = instance.clock
    jobs = [
        instance.submit_mock(f"{number * 7 % 5 + 1}h", nodes=number % 4 + 1, num_tasks=4, exclusive=True)
        for number in range(8)
    ]
    jobs.append(instance.submit_mock("1h", status=1, dependency=f"afterany:{jobs[3].id}"))
    jobs.append(instance.submit_mock("1d", nodes=1, time_limit="2h", begin_time=clock.now() + timedelta(hours=3)))
    clock.advance("2h")
    instance.rpc("resource.drain", {"targets": "3"})
    clock.advance("90m")
    instance.rpc("resource.undrain", {"targets": "3"})
    clock.advance("3d")
    return hashlib.sha256("".join(f"{job.id}\n{eventlog(instance, job.id)}" for job in jobs).encode()).hexdigest()


@pytest.mark.slow
def test_event_order_of_mock_jobs_is_deterministic(instance: FluxInstance) -> None:
    # While processes run there is no such order. When they have ended there is.
    process = instance.submit(["cat"], nodes=instance.size, num_tasks=instance.size)
    process.wait_event("start")
    instance.clock.advance("1s")
    process.cancel()
    process.result()
    histories = set()
    for _ in range(20):
        first = instance.submit_mock("2m")
        second = instance.submit_mock("1m", dependency=f"afterstart:{first.id}")
        third = instance.submit_mock("1m")
        third.cancel()
        instance.clock.advance("1h")
        logs = [eventlog(instance, job.id).splitlines() for job in (first, second, third)]
        histories.add("\n".join(json.loads(line)["name"] for log in logs for line in log))
    assert len(histories) == 1


def test_a_job_with_endless_output_can_be_cancelled(single: FluxInstance) -> None:
    """The output of ``yes`` keeps the broker from ever becoming idle."""
    job = single.submit("yes")
    job.wait_event("start")
    job.cancel()
    assert not job.result().success


@pytest.mark.slow
def test_a_stopped_rank_stops_nobody_else(four: FluxInstance) -> None:
    four.brokers[3].stop()
    try:
        jobs = [four.submit_mock("1h") for _ in range(2)]
        jobs[0].cancel()
    finally:
        four.brokers[3].cont()
    four.clock.advance("2h")
    assert [job.info()["result"] for job in jobs] == [CANCELED, COMPLETED]


def test_requests_keep_their_order_when_the_mode_changes(single: FluxInstance) -> None:
    def switch(start: bool) -> Rpc:
        return single.client.rpc("job-manager.queue-start", {"start": start, "all": True, "reason": "test"})

    for _ in range(10):
        answers = [switch(True), switch(True), single.client.rpc("clock.mode", {"mode": "auto"}), switch(False)]
        for answer in answers:
            answer.get()
        assert single.rpc("job-manager.queue-status", {})["start"] is False
        single.clock.mode = "manual"
    switch(True).get()


@pytest.mark.slow
def test_accepted_jobs_survive_a_reload_of_the_job_manager() -> None:
    """Every submission that returned an ID is listed, even if it was still queued during the reload."""
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        flux = instance.client
        spec = from_command(MOCK_COMMAND, environment={})
        set_mock(spec, 60.0)
        submissions = [flux.jobs.begin_submit(spec) for _ in range(50)]
        again = [
            flux.rpc("module.remove", {"name": "job-manager"}, nodeid=0),
            flux.rpc("module.load", {"path": "job-manager", "args": []}, nodeid=0),
        ]
        ids = []
        for submission in submissions:
            with contextlib.suppress(FluxError):
                ids.append(submission.get()["id"])
        for answer in again:
            answer.get()
        instance.clock.advance("1d")
        assert {job["id"] for job in flux.jobs.list()} == set(ids)


@pytest.mark.slow
def test_housekeeping_finishes_before_the_clock_advances() -> None:
    conf = {
        "fake-resources": {"nnodes": 1, "cores-per-node": 1},
        "job-manager": {"housekeeping": {"command": ["true"]}},
    }
    with pytest_flux.start(broker="embedded", clock="manual", conf=conf) as instance:
        begin = instance.clock.now().timestamp()
        jobs = [instance.submit_mock("1h") for _ in range(10)]
        instance.clock.advance("1d")
        assert [(job.info()["t_run"] - begin) / 3600 for job in jobs] == list(range(10))


def test_clients_that_advance_at_once_all_count(single: FluxInstance) -> None:
    begin = single.clock.now()
    for move in [single.client.rpc("clock.advance", {"seconds": 3600.0}) for _ in range(20)]:
        move.get()
    assert single.clock.now() - begin == timedelta(hours=20)


@pytest.mark.slow
def test_two_runs_are_equal_to_the_byte() -> None:
    digests = set()
    for _ in range(2):
        with pytest_flux.start(size=4, broker="embedded", clock="manual") as instance:
            digests.add(scenario(instance))
    assert len(digests) == 1


@pytest.mark.slow
@pytest.mark.soak
def test_a_hundred_runs_are_equal_to_the_byte() -> None:
    digests = set()
    for _ in range(100):
        with pytest_flux.start(size=4, broker="embedded", clock="manual") as instance:
            digests.add(scenario(instance))
    assert len(digests) == 1


@pytest.mark.slow
def test_a_rank_that_dies_or_is_stopped() -> None:
    with pytest_flux.start(size=3, broker="embedded", clock="manual", exit_timeout=60) as instance:
        instance.settings = dataclasses.replace(instance.settings, timeout=3)
        instance.brokers[2].kill()
        instance.clock.advance("1h")
        assert instance.clock.now() == START + timedelta(hours=1)
        instance.brokers[1].stop()
        with pytest.raises(TimeoutError, match="rank 1 or one of its descendants is busy or does not respond"):
            instance.clock.advance("1h")
        instance.brokers[1].cont()
        assert instance.clock.next_event() is None
        instance.clock.advance("1h")
        assert instance.clock.now() in (START + timedelta(hours=2), START + timedelta(hours=3))


@pytest.mark.slow
def test_a_rank_that_comes_back_gets_the_time() -> None:
    with pytest_flux.start(size=2, broker="embedded", clock="manual", exit_timeout=60) as instance:
        instance.clock.advance("5d")
        instance.brokers[1].kill()
        instance.brokers[1].wait()
        instance.brokers[1].start()
        instance.wait_status("full")
        job = instance.submit_mock("1h", nodes=2, num_tasks=2, exclusive=True)
        instance.clock.advance("1h")
        assert job.info()["t_inactive"] == (START + timedelta(days=5, hours=1)).timestamp()


@pytest.mark.slow
def test_auto_jumps(jumping: FluxInstance) -> None:
    begin = jumping.clock.now()
    assert jumping.submit_mock("364d").result().success
    assert jumping.clock.now() == begin + timedelta(days=364)


@pytest.mark.slow
def test_auto_clock_does_not_jump_while_real_tasks_run(jumping: FluxInstance) -> None:
    begin = jumping.clock.now()
    real = jumping.submit(["sleep", "inf"], nodes=2, num_tasks=2)
    real.wait_event("start")
    mock = jumping.submit_mock("1d")
    mock.wait_event("start")
    assert jumping.clock.now() - begin < timedelta(hours=1)
    real.cancel()
    assert not real.result().success
    assert mock.result().success
    assert timedelta(days=1) <= jumping.clock.now() - begin < timedelta(days=1, hours=1)


@pytest.mark.slow
def test_auto_waits_for_processes_of_other_ranks(jumping: FluxInstance) -> None:
    begin = jumping.clock.now()
    script = "flux exec -r 1 sh -c 'flux submit --mock=1d >&2; flux jobs -no {state} | sort | uniq'"
    done = jumping.run(script)
    assert done.stdout == "RUN\n", done.stderr
    assert jumping.clock.now() - begin < timedelta(days=2)


@pytest.mark.slow
def test_run_until_waits_for_real_tasks_when_no_timer_is_due(
    jumping: FluxInstance, single: FluxInstance, tmp_path: Path
) -> None:
    real = jumping.submit("sleep 0.5")
    mock = jumping.submit_mock("1h", dependency=f"afterok:{real.id}")
    jumping.clock.run_until(lambda: mock.info()["state"] == INACTIVE)
    single.submit(["sh", "-c", f"sleep 0.5; touch {tmp_path}/done"])
    single.clock.run_until((tmp_path / "done").exists)


def test_auto_can_be_held(jumping: FluxInstance) -> None:
    jumping.clock.mode = "manual"
    begin = jumping.clock.now()
    jobs = [jumping.submit_mock("1h") for _ in range(2)]
    assert jumping.clock.now() == begin
    jumping.clock.mode = "auto"
    for job in jobs:
        job.result()
    assert jumping.clock.now() == begin + timedelta(hours=1)


def test_the_start_is_an_attribute() -> None:
    attrs = {"clock.start": "2030-05-06T07:08:09"}
    with pytest_flux.start(broker="embedded", clock="manual", attrs=attrs) as instance:
        assert instance.clock.now() == datetime(2030, 5, 6, 7, 8, 9, tzinfo=UTC)
        assert instance.getattr("clock.mode") == "manual"


@pytest.mark.parametrize("start", ["1960-06-01", "-1", "soon"])
def test_an_invalid_clock_start_is_rejected(start: str) -> None:
    with pytest.raises(pytest_flux.InstanceError, match=f"clock.start={start}: expected seconds since 1970"):
        pytest_flux.start(broker="embedded", clock="manual", attrs={"clock.start": start})


@pytest.mark.slow
def test_clock_resumes_from_the_time_saved_in_the_statedir(tmp_path: Path) -> None:
    """After a restart, all ranks continue at the time of the shutdown, unless ``clock.start`` is set."""
    start = partial(pytest_flux.start, size=2, broker="embedded", clock="manual")
    attrs = {"statedir": str(tmp_path)}
    with start(attrs=attrs) as first:
        job = first.submit_mock("1h", begin_time=START + timedelta(days=5))
        first.clock.advance("3d")
        end = first.clock.now()
    with start(attrs=attrs) as second:
        begin = second.clock.now()
        assert end <= begin < end + timedelta(minutes=1)
        for rank in range(2):
            started = second.rpc("attr.get", {"name": "broker.starttime"}, rank=rank)["value"]
            assert float(started) == begin.timestamp()
        second.clock.advance("2d")
        assert second.job(job.id).info()["t_run"] == (START + timedelta(days=5)).timestamp()
    with start(attrs={**attrs, "clock.start": "1999-01-01"}) as third:
        assert third.clock.now() == datetime(1999, 1, 1, tzinfo=UTC)


def test_no_job_ids_are_left_after_many_years() -> None:
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        for _ in range(2):
            instance.submit_mock("1h")
            instance.clock.advance("6362d")
        for _ in range(2):
            with pytest.raises(FluxError, match=r"no job ids are left: .* \(17\.4 years\)") as caught:
                instance.submit_mock("1h")
            assert caught.value.errnum == errno.EOVERFLOW


def test_the_shortest_jobs_end_at_once(instance: FluxInstance) -> None:
    begin = instance.clock.now()
    assert instance.submit_mock(1e-9).result(timeout=60).success
    assert instance.clock.now() == begin


@pytest.mark.slow
def test_an_instance_without_such_a_clock_says_so() -> None:
    with pytest_flux.start(broker="embedded") as instance:
        with pytest.raises(ClockError, match='clock="manual"'):
            _ = instance.clock
        done = instance.run(["flux", "clock", "now"])
        assert done.returncode == 1
        assert "flux-start --broker=embedded --clock=manual" in done.stderr
