"""Each race has a racy snippet, which must fail in pedantic mode, and a correct one, which must pass everywhere.

A snippet takes an instance, a directory and ``correct``, and returns whether its assumption held.
"""

from __future__ import annotations

import errno
import gc
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager, nullcontext
from itertools import count

import pytest

import pytest_flux
from pytest_flux import Flux, FluxError, Kvs
from pytest_flux.client.job_follow import EXEC, OUTPUT
from pytest_flux.client.jobspec import from_command
from pytest_flux.embedded.pedantic.reporter import ask
from pytest_flux.plugin.features.stuck.progress import open_connection
from pytest_flux.protocol.job_state import FLAG_WAITABLE, INACTIVE
from tests.findings.support import avoids, produces, recorded
from tests.parity.differences import DIFFERENCES, RACE

DEADLINE = 60.0
SNIPPETS = {}
_serial = count()


def race(difference):
    def register(snippet):
        SNIPPETS[snippet.__name__] = difference, snippet
        return snippet

    return register


def _submit(flux, *command, **options):
    return flux.jobs.submit(from_command(list(command)), **options)


def _succeeds(errnum, function, *arguments):
    try:
        function(*arguments)
    except FluxError as error:
        assert error.errnum == errnum  # noqa: PT017
        return False
    return True


def _end(flux, job):
    flux.jobs.cancel(job)
    flux.jobs.result(job)


@race("jobs are scheduled at once")
def resources_after_submit(flux, directory, correct):
    job = _submit(flux, "true")
    if correct:
        flux.jobs.wait_event(job, "alloc")
    has_resources = _succeeds(errno.ENOENT, flux.jobs.lookup, job, "R")
    flux.jobs.result(job)
    return has_resources


@race("eventlogs are committed at once")
def state_after_submit(flux, directory, correct):
    job = _submit(flux, "true", urgency=0)
    if correct:
        flux.jobs.wait_event(job, "priority")
    state = flux.jobs.so_far(job).state
    _end(flux, job)
    return state == "SCHED"


@race("eventlogs are committed at once")
def eventlog_after_wait(flux, directory, correct):
    job = _submit(flux, "true", flags=FLAG_WAITABLE)
    flux.jobs.wait(job)
    if correct:
        flux.jobs.wait_event(job, "clean")
    return flux.jobs.so_far(job).state == "INACTIVE"


@race("eventlogs are committed at once")
def finish_after_wait(flux, directory, correct):
    job = _submit(flux, "true", flags=FLAG_WAITABLE)
    flux.jobs.wait(job)
    if correct:
        flux.jobs.wait_event(job, "clean")
    return '"finish"' in flux.jobs.lookup(job, "eventlog")["eventlog"]


@race("eventlogs are committed at once")
def eventlog_after_cancel(flux, directory, correct):
    job = _submit(flux, "true", urgency=0)
    flux.jobs.wait_event(job, "priority")
    flux.jobs.cancel(job)
    if correct:
        flux.jobs.wait_event(job, "exception")
    return "exception" in flux.jobs.lookup(job, "eventlog")["eventlog"]


def _after_change(flux, correct, topic, payload, event, read):
    job = _submit(flux, "true", urgency=0)
    # An open watch must not close the race: flux-core's `event_wait` leaves one behind.
    events = flux.jobs.watch(job)
    next(each for each in events if each["name"] == "priority")
    flux.rpc(topic, {"id": job, **payload}).get()
    if correct:
        next(each for each in events if each["name"] == event)
    found = read(job)
    _end(flux, job)
    events.close()
    return found


@race("eventlogs are committed at once")
def jobspec_after_update(flux, directory, correct):
    def duration(job):
        answer = flux.rpc("job-info.lookup", {"id": job, "keys": ["jobspec"], "flags": 3}).get()
        return answer["jobspec"]["attributes"]["system"]["duration"]

    update = {"updates": {"attributes.system.duration": 99}}
    return _after_change(flux, correct, "job-manager.update", update, "jobspec-update", duration) == 99


@race("eventlogs are committed at once")
def eventlog_after_memo(flux, directory, correct):
    memo = {"memo": {"color": "green"}}
    found = _after_change(
        flux, correct, "job-manager.memo", memo, "memo", lambda job: flux.jobs.lookup(job, "eventlog")
    )
    return "green" in found["eventlog"]


@race("eventlogs are committed at once")
def eventlog_after_urgency(flux, directory, correct):
    found = _after_change(
        flux, correct, "job-manager.urgency", {"urgency": 0}, "urgency", lambda job: flux.jobs.lookup(job, "eventlog")
    )
    return '"name":"urgency"' in found["eventlog"]


def _start(flux, correct, *command):
    job = _submit(flux, *command)
    flux.jobs.wait_event(job, "start")
    if correct:
        flux.jobs.wait_event(job, "shell.start", EXEC)
    return job


@race("tasks start at once")
def signal_after_start(flux, directory, correct):
    job = _start(flux, correct, "sleep", "inf")
    flux.jobs.kill(job, signal.SIGKILL)
    if not correct:
        # End the job in another way if the signal was lost.
        flux.jobs.wait_event(job, "shell.start", EXEC)
        _succeeds(errno.EINVAL, flux.jobs.kill, job, signal.SIGUSR1)
    return flux.jobs.result(job).waitstatus == (128 + signal.SIGKILL) << 8


@race("tasks start at once")
def cancel_after_start(flux, directory, correct):
    job = _start(flux, correct, "sleep", "inf")
    _end(flux, job)
    return "shell.task-exit" in flux.jobs.lookup(job, EXEC)[EXEC]


@race("shells have their logs at once")
def output_log_after_start(flux, directory, correct):
    job = _start(flux, correct, "sleep", "inf")
    exists = _succeeds(errno.ENOENT, lambda: next(flux.jobs.watch(job, OUTPUT)))
    flux.jobs.wait_event(job, "shell.start", EXEC)
    _end(flux, job)
    return exists


@race("shells have their logs at once")
def output_log_after_submit(flux, directory, correct):
    job = _start(flux, True, "true") if correct else _submit(flux, "true")
    exists = _succeeds(errno.ENOENT, lambda: list(flux.jobs.watch(job, OUTPUT)))
    flux.jobs.result(job)
    return exists


@race("output is committed at once")
def output_after_side_effect(flux, directory, correct):
    fifo = directory / f"fifo{next(_serial)}"
    os.mkfifo(fifo)
    job = _start(flux, True, "sh", "-c", f"read _ <{fifo}; echo hello; echo >{fifo}; exec sleep inf")
    fifo.write_text("\n")
    fifo.read_text()
    # Let the broker read the output first. It cannot report a race with output that it has not seen.
    flux.rpc("broker.ping", {}).get()
    if correct:
        flux.jobs.wait_event(job, "data", OUTPUT)
    output = flux.jobs.lookup(job, OUTPUT)[OUTPUT]
    _end(flux, job)
    return "hello" in output


@race("jobs are inactive at once")
def listing_after_finish(flux, directory, correct):
    job = _submit(flux, "true")
    flux.jobs.wait_event(job, "clean" if correct else "finish")
    state = flux.rpc("job-list.list-id", {"id": job, "attrs": ["state"]}).get()["job"]["state"]
    flux.jobs.result(job)
    return state == INACTIVE


EXECUTOR = """
import flux.job

def has_result(correct):
    handle = flux.Flux()
    with flux.job.FluxExecutor() as executor:
        future = executor.submit(flux.job.JobspecV1.from_command(["true"]))
        future.result()
        if correct:
            flux.job.event_wait(handle, future.jobid(), "clean")
        return flux.job.get_job(handle, future.jobid())["result"] == "COMPLETED"
"""


@race("jobs are inactive at once")
def result_after_future(flux, directory, correct):
    pytest.importorskip("flux.job")
    exec(EXECUTOR, tool := {})
    has_result = tool["has_result"](correct)
    # Close the connections of the bindings.
    gc.collect()
    return has_result


@race("all ranks see commits at once")
def lookup_on_another_rank(flux, directory, correct):
    key = f"key{next(_serial)}"
    with Flux(flux.uri.removesuffix("0") + "1", timeout=DEADLINE) as other:
        Kvs(other).exists(key)
        root = Kvs(flux).put(key, "new")
        if correct:
            Kvs(other).wait_version(root.sequence)
        exists = Kvs(other).exists(key)
    Kvs(flux).unlink(key)
    return exists


@race("groups are known at once")
def members_after_join(flux, directory, correct):
    group = {"name": f"group{next(_serial)}"}
    flux.rpc("groups.join", group).get()
    members = flux.rpc("groups.get", group, streaming=correct)
    found = members.get()["members"]
    if correct:
        found = found or members.get()["members"]
    return found == "0"


@race("nested services are up at once")
def request_after_uri(flux, directory, correct):
    fifo = directory / f"fifo{next(_serial)}"
    os.mkfifo(fifo)
    job = _submit(flux, "flux", "start", "cat", str(fifo))
    uri = flux.jobs.wait_event(job, "memo")["context"]["uri"]
    with Flux("local:///" + uri.split("/", 3)[3], timeout=DEADLINE) as nested:
        if correct:
            nested.rpc("state-machine.wait").get()
        is_up = _succeeds(errno.ENOSYS, nested.jobs.stats)
        nested.rpc("state-machine.wait").get()
    fifo.write_text("")
    assert flux.jobs.result(job).success
    return is_up


def _is_loss_noticed(instance, correct):
    instance.kill(rank=1)
    instance.brokers[1].wait()
    health = instance.client.rpc("overlay.health", streaming=correct)
    status = health.get()["status"]
    while correct and status == "full":
        status = health.get()["status"]
    return status == "degraded"


@race("losses are noticed at once")
def health_after_kill(flux, directory, correct):
    # A real broker cannot rejoin, so each run needs an instance of its own.
    is_embedded = ask(flux.uri, "") is not None
    settings = {"broker": "embedded", "pedantic": True} if is_embedded else {"broker": "system"}
    with pytest_flux.start(2, **settings) as own:
        return _is_loss_noticed(own, correct)


def _outcomes(instance, directory, name, *, correct, runs):
    with instance.environ(), Flux(instance.uri, timeout=DEADLINE) as flux:
        return [SNIPPETS[name][1](flux, directory, correct) for _ in range(runs)]


pedantic = pytest_flux.flux_instance(
    size=2, broker="embedded", pedantic=True, clock=[None, "manual", "auto"], scope="module"
)
RUNS = [1, pytest.param(20, marks=[pytest.mark.slow, pytest.mark.soak])]


@pytest.mark.parametrize("runs", RUNS)
@pytest.mark.parametrize("name", SNIPPETS)
@pytest.mark.slow
def test_only_the_correct_snippet_passes(pedantic, tmp_path, name, runs):
    assert _outcomes(pedantic, tmp_path, name, correct=False, runs=runs) == [False] * runs
    assert _outcomes(pedantic, tmp_path, name, correct=True, runs=runs) == [True] * runs


DEFAULT_RACES = (
    "jobs are scheduled at once",
    "eventlogs are committed at once",
    "tasks start at once",
    "shells have their logs at once",
    "output is committed at once",
    "groups are known at once",
)
DEFAULT_SNIPPETS = [name for name, (difference, _) in SNIPPETS.items() if difference in DEFAULT_RACES]
default = pytest_flux.flux_instance(size=2, broker="embedded", clock=[None, "manual", "auto"], scope="module")


@pytest.mark.parametrize("name", DEFAULT_SNIPPETS)
@pytest.mark.slow
def test_the_requester_loses_the_common_races_by_default(default, tmp_path, name):
    # A process that the machine does not run for a while can win, as on flux-core.
    assert _outcomes(default, tmp_path, name, correct=False, runs=5).count(False) >= 3
    assert _outcomes(default, tmp_path, name, correct=True, runs=5) == [True] * 5


@pytest.mark.parametrize("name", DEFAULT_SNIPPETS)
@pytest.mark.slow
def test_the_requester_loses_them_under_follow(tmp_path, name):
    pytest.importorskip("time_machine")
    with pytest_flux.start(broker="embedded", clock="manual") as own, own.clock.follow():
        assert _outcomes(own, tmp_path, name, correct=False, runs=5).count(False) >= 3
        assert _outcomes(own, tmp_path, name, correct=True, runs=5) == [True] * 5


@contextmanager
def _time_running(instance):
    """Hold the clock with a wait that it cannot see, until time runs at real speed."""
    lock = threading.Lock()
    thread = threading.Thread(target=lock.acquire, kwargs={"timeout": 3600})
    with lock:
        thread.start()
        time.sleep(0.01)
        yield
    thread.join()


followed = pytest_flux.flux_instance(size=2, broker="embedded", pedantic=True, clock="manual", scope="module")


@pytest.fixture(params=["threads", "processes", "auto", "held"])
def following(request, followed):
    pytest.importorskip("time_machine")
    followed.clock.mode = "auto" if request.param == "auto" else "manual"
    options = {"processes": True, "stretch": "5s"} if request.param == "processes" else {}
    with followed.environ(), followed.clock.follow(**options), ExitStack() as stack:
        if request.param == "held":
            stack.enter_context(_time_running(followed))
        yield followed
    followed.clock.mode = "manual"


@pytest.mark.parametrize("runs", RUNS)
@pytest.mark.parametrize("name", [name for name in SNIPPETS if name != "health_after_kill"])
@pytest.mark.slow
def test_only_the_correct_snippet_passes_under_follow(following, tmp_path, name, runs):
    assert _outcomes(following, tmp_path, name, correct=False, runs=runs) == [False] * runs
    assert _outcomes(following, tmp_path, name, correct=True, runs=runs) == [True] * runs


@pytest.mark.parametrize("runs", RUNS)
@pytest.mark.parametrize(("mode", "follows"), [("manual", False), ("auto", False), ("manual", True)])
@pytest.mark.slow
def test_a_dead_broker_is_noticed_late_on_a_virtual_clock(mode, follows, runs):
    pytest.importorskip("time_machine")
    for correct in (False, True) * runs:
        with (
            pytest_flux.start(2, broker="embedded", pedantic=True, clock=mode) as own,
            own.clock.follow() if follows else nullcontext(),
        ):
            assert _is_loss_noticed(own, correct) == correct


@pytest.mark.parametrize("runs", RUNS)
@pytest.mark.slow
def test_a_program_loses_the_race_with_its_executor(following, flux_python, runs):
    script = f"{EXECUTOR}\nfor correct in (False, True): print(sum(has_result(correct) for _ in range({runs})))"
    assert subprocess.check_output([sys.executable, "-c", script], text=True).split() == ["0", str(runs)]


@produces("race-lost")
@avoids("race-lost")
@pytest.mark.parametrize(
    ("name", "awaited"),
    [
        ("resources_after_submit", "`alloc`"),
        ("eventlog_after_cancel", "`exception`"),
        ("jobspec_after_update", "`jobspec-update`"),
        ("signal_after_start", "`shell.start`"),
        ("output_log_after_submit", "`shell.start`"),
        ("output_after_side_effect", "the output itself"),
        ("listing_after_finish", "`clean`"),
        ("lookup_on_another_rank", "flux kvs wait"),
        ("members_after_join", "groups.get"),
        ("request_after_uri", "state-machine.wait"),
        ("health_after_kill", "overlay.health"),
    ],
)
@pytest.mark.slow
def test_a_lost_race_is_reported_with_the_event_to_wait_for(followed, tmp_path, name, awaited):
    for correct in (False, True):
        # End the races that the previous snippet has left open.
        followed.clock.advance(0)
        with recorded() as found:
            _outcomes(followed, tmp_path, name, correct=correct, runs=1)
        remedies = {each.remedy for each in found if each.code == "race-lost"}
        assert [awaited in remedy for remedy in remedies] == ([] if correct else [True])


@pytest.mark.slow
def test_the_advice_after_a_loss_covers_the_resources(engine):
    with recorded() as found, pytest_flux.start(2, broker=engine, pedantic=True, exit_mode="leader") as flux:
        flux.rpc("resource.monitor-waitup", {"up": 2})
        flux.brokers[1].kill()
        flux.brokers[1].wait()
        # After a round trip, rank 0 has seen the link close, which the next request could otherwise overtake.
        flux.rpc("attr.get", {"name": "rank"})
        flux.rpc("resource.status")
        flux.rpc("resource.monitor-waitup", {"up": 1})
        assert flux.rpc("resource.status")["online"] == "0"
    remedies = {each.remedy for each in found if each.code == "race-lost"}
    assert ["resource.monitor-waitup" in remedy for remedy in remedies] == [True] * (engine == "embedded")


@pytest.mark.system_flux
@pytest.mark.slow
@pytest.mark.soak
@pytest.mark.parametrize("name", SNIPPETS)
def test_flux_core_has_the_race(system_flux, monkeypatch, tmp_path, name):
    monkeypatch.setenv("PATH", f"{os.path.dirname(system_flux)}:{os.environ['PATH']}")
    with pytest_flux.start(2, broker="system") as instance:
        assert _outcomes(instance, tmp_path, name, correct=True, runs=30) == [True] * 30
        # Some races are lost only once in dozens of runs. One loss proves that the race exists.
        racy = []
        while False not in racy and len(racy) < 600:
            racy += _outcomes(instance, tmp_path, name, correct=False, runs=30)
    print(f"{name}: failed {racy.count(False)} of {len(racy)} times")
    assert False in racy


def test_every_race_has_a_snippet():
    races = {name for name, difference in DIFFERENCES.items() if difference.kind == RACE}
    assert races == {difference for difference, _ in SNIPPETS.values()}


@pytest.mark.slow
def test_proxy_does_not_wait_for_a_nested_instance(pedantic):
    job = pedantic.submit(["flux", "start", "sleep", "1000"])
    uri = "local:///" + pedantic.client.jobs.wait_event(job.id, "memo")["context"]["uri"].split("/", 3)[3]
    with pedantic.environ():
        done = subprocess.run(["flux", "proxy", uri, "flux job stats"], capture_output=True, text=True)
    _end(pedantic.client, job.id)
    assert done.returncode == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "assumes_pending",
    [
        "flux submit --dependency=afterok:$id true",
        "flux cancel $id",
        "flux job urgency $id 0",
        "flux jobs -no {state} $id | grep -v INACTIVE",
        "flux job eventlog $id | tail -1 | grep -v clean",
        "test ! -e ran",
    ],
)
def test_a_delay_does_not_help_code_that_assumes_a_job_is_pending(tmp_path, assumes_pending):
    script = f"flux jobs; id=$(flux submit sh -c ': >ran; exit 1'); sleep 0.8; ! {{ {assumes_pending}; }}"
    with pytest_flux.start(broker="embedded", pedantic=True) as instance, instance.environ():
        assert subprocess.run(["sh", "-c", script], cwd=tmp_path).returncode == 0


@pytest.mark.slow
def test_commands_lose_only_the_races_that_they_lose_on_flux_core():
    # The racy command has 0.3 s to start, which a loaded machine may need, so it gets several attempts.
    script = """
        id=$(flux submit --urgency=0 -t 100s true)
        flux update $id duration=+1s; flux update $id duration=+1s
        flux jobs -no {duration} $id; flux cancel $id
        for _ in $(seq 20); do flux job info $(flux submit true) R >/dev/null || { echo lost; break; }; done
    """
    with pytest_flux.start(broker="embedded", pedantic=True) as instance, instance.environ():
        assert subprocess.check_output(["sh", "-ec", script], text=True).split() == ["102.0", "lost"]


def test_urgency_cannot_be_changed_just_after_submission(pedantic):
    with Flux(pedantic.uri, timeout=DEADLINE) as flux:
        job = _submit(flux, "sleep", "1000")
        with pytest.raises(FluxError, match="once resources are allocated"):
            flux.rpc("job-manager.urgency", {"id": job, "urgency": 0}).get()
        _end(flux, job)


def test_polling_makes_progress_without_the_time_limit(pedantic):
    with Flux(pedantic.uri, timeout=DEADLINE) as flux:
        job = _submit(flux, "true", urgency=0)
        assert [flux.jobs.so_far(job).state for _ in range(2)] == ["NEW", "SCHED"]
        _end(flux, job)


def test_the_watch_for_stuck_tests_is_not_a_client_that_polls(followed):
    with Flux(followed.uri, timeout=DEADLINE) as flux, open_connection(followed) as watch:
        job = _submit(flux, "true", urgency=0)
        assert [watch.jobs.so_far(job).state for _ in range(2)] == ["NEW", "NEW"]
        _end(flux, job)


def test_a_job_runs_although_nobody_asks_for_it(pedantic, tmp_path):
    os.mkfifo(tmp_path / "fifo")
    job = pedantic.submit(["sh", "-c", f"echo ran >{tmp_path}/fifo"])
    assert (tmp_path / "fifo").read_text() == "ran\n"
    job.wait()


@pytest.mark.slow
def test_a_client_that_never_sleeps_does_not_use_up_the_time_limit(pedantic):
    is_over = threading.Event()

    def spin():
        while not is_over.is_set():
            pass

    thread = threading.Thread(target=spin)
    thread.start()
    try:
        with Flux(pedantic.uri, timeout=DEADLINE) as flux:
            jobspec = from_command(["true"])
            jobspec["attributes"]["system"]["duration"] = 1
            job = flux.jobs.submit(jobspec, urgency=0)
            finished = flux.rpc("job-list.list-id", {"id": job, "attrs": ["success"], "state": INACTIVE})
            flux.rpc("job-manager.urgency", {"id": job, "urgency": 16}).get()
            assert finished.get()["job"]["success"]
    finally:
        is_over.set()
        thread.join()


def test_an_event_orders_a_commit_before_a_lookup(pedantic):
    with Flux(pedantic.uri) as first, Flux(pedantic.uri.removesuffix("0") + "1", timeout=DEADLINE) as second:
        second.subscribe("committed")
        Kvs(first).put("ordered", "x")
        first.publish("committed")
        second.event_recv()
        assert Kvs(second).exists("ordered")
        Kvs(second).unlink("ordered")
        assert not Kvs(second).exists("ordered")
        assert not Kvs(first).exists("ordered")


def test_the_fixture_is_reliable(pedantic):
    job = pedantic.submit(["sh", "-c", "echo hello; exec sleep inf"])
    assert job.state != "NEW"
    job.wait("RUN")
    job.kill(signal.SIGKILL)
    assert job.wait() == 128 + signal.SIGKILL
    assert job.state == "INACTIVE"
    assert pedantic.submit(["echo", "hello"]).output().stdout == b"hello\n"


@pytest.mark.parametrize("mode", ["manual", "auto"])
def test_windows_take_no_virtual_time(mode):
    with pytest_flux.start(broker="embedded", pedantic=True, clock=mode) as instance:
        job = instance.submit_mock("1h")
        if mode == "manual":
            instance.clock.advance("1h")
        else:
            # Give the clock the chance to run ahead while the job is held back.
            time.sleep(0.1)
        times = {event["name"]: event["timestamp"] for event in instance.client.jobs.watch(job.id)}
    assert times["start"] == times["submit"]
    assert times["clean"] == times["submit"] + 3600
