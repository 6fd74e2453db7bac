"""A scheduler of a user: what the job manager and the resource module ask of it, and what comes of its answers."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from typing import Any

import pytest

import pytest_flux
from pytest_flux import FluxInstance, Job
from pytest_flux.client.jobspec import from_command
from pytest_flux.protocol import changes
from tests.parity.instances import Engine, eventually

DEADLINE = 60.0

SCHEDULER = """
import errno, time
from flux.brokermod import request_handler
from flux.resource import InfeasibleRequest, InsufficientResources
from flux.scheduler import Scheduler

class Recorder(Scheduler):
    '''First come, first served; tells what it was asked.'''

    def __init__(self, h, *args):
        self.told = []
        super().__init__(h, *args)

    @request_handler("told")
    def tell(self, msg):
        self.handle.respond(msg, {"told": self.told})

    def hello(self, jobid, priority, userid, t_submit, R):
        self.told.append(["hello", jobid, priority])
        super().hello(jobid, priority, userid, t_submit, R)

    def alloc(self, request, jobid, priority, userid, t_submit, jobspec):
        self.told.append(["alloc", jobid, priority])
        super().alloc(request, jobid, priority, userid, t_submit, jobspec)

    def free(self, jobid, R, final=False):
        self.told.append(["free", jobid, final])
        super().free(jobid, R, final)

    def cancel(self, jobid):
        self.told.append(["cancel", jobid])
        super().cancel(jobid)

    def prioritize(self, jobs):
        self.told.append(["prioritize", jobs])
        super().prioritize(jobs)

    def expiration(self, msg, jobid, expiration):
        self.told.append(["expiration", jobid])
        if expiration > 4e9:
            self.handle.respond_error(msg, errno.EPERM, "too late")
        else:
            super().expiration(msg, jobid, expiration)

    def _apply_resource_update(self, data):
        self.told.append(["resources", {name: value for name, value in data.items() if name != "resources"}])
        super()._apply_resource_update(data)

    def schedule(self):
        while self._queue:
            job = min(self._queue)
            try:
                resources = self.resources.alloc(job.jobid, job.resource_request)
            except InsufficientResources:
                job.request.annotate({"sched": {"reason_pending": "no room"}})
                return
            except InfeasibleRequest as error:
                job.request.deny(str(error))
            else:
                found = resources.to_dict()
                found["execution"]["starttime"] = time.time()
                job.request.success(found, {"sched": {"reason_pending": None, "by": self.name}})
            self._queue.remove(job)

def mod_main(h, *args):
    Recorder(h, *args).run()
"""


@pytest.fixture(scope="module")
def path(tmp_path_factory: pytest.TempPathFactory) -> str:
    file = tmp_path_factory.mktemp("modules") / "recorder.py"
    file.write_text(SCHEDULER)
    return str(file)


@pytest.fixture(scope="module")
def shared(engine: Engine, request: pytest.FixtureRequest) -> Iterator[FluxInstance]:
    """An instance without a scheduler."""
    if engine.is_embedded:
        request.getfixturevalue("flux_python")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(size=1, broker=engine.name, scheduler="simple", exit_timeout=120) as started:
            started.rpc("module.remove", {"name": "sched-simple"}, timeout=DEADLINE)
            yield started


@pytest.fixture
def instance(shared: FluxInstance, path: str) -> Iterator[FluxInstance]:
    """The same with the recorder, which nobody has asked for anything yet."""
    _load(shared, path)
    yield shared
    every_job = {"dry_run": False, "userid": 0xFFFFFFFF, "states": 0xFFFF}
    shared.rpc("job-manager.raiseall", {**every_job, "type": "cancel", "severity": 0})
    shared.rpc("job-manager.drain", timeout=DEADLINE)
    for name in {"recorder", "sched-simple"} & _modules(shared).keys():
        shared.rpc("module.remove", {"name": name}, timeout=DEADLINE)


def _load(instance: FluxInstance, path: str, *arguments: str) -> None:
    """Load a scheduler, and wait until it schedules: flux-core's instance ends if it is removed before."""
    instance.rpc("module.load", {"path": path, "args": list(arguments)}, timeout=DEADLINE)
    eventually(lambda: instance.rpc("job-manager.queue-status", {})["start"], "no scheduler")


def _modules(instance: FluxInstance) -> dict[str, list[str]]:
    return {module["name"]: module["services"] for module in instance.rpc("module.list")["mods"]}


def _told(instance: FluxInstance) -> list[Any]:
    told: list[Any] = instance.rpc("recorder.told")["told"]
    return told


def _expect(instance: FluxInstance, *expected: list[Any]) -> None:
    """Wait until the scheduler has been asked for all this since it was loaded, and for nothing else."""
    eventually(lambda: len(_told(instance)) >= len(expected), f"{_told(instance)} is not {expected}")
    assert _told(instance) == list(expected)


def _submit(instance: FluxInstance, *command: str, **how: Any) -> Job:
    """A job that needs the whole node."""
    return instance.submit(list(command) or ["true"], nodes=1, exclusive=True, flags="novalidate", **how)


UP = ["resources", {"up": "0"}]


def test_jobs_of_ones_own_scheduler(instance: FluxInstance) -> None:
    assert _modules(instance)["recorder"] == ["recorder", "feasibility", "sched"]
    first, second = _submit(instance, "sleep", "1000"), _submit(instance)
    assert first.wait_event("alloc")["context"] == {"annotations": {"sched": {"by": "recorder"}}}
    eventually(lambda: second.info().get("annotations") == {"sched": {"reason_pending": "no room"}}, "no annotation")
    first.cancel()
    assert second.result().exit_code == 0
    asked = [["alloc", first.id, 16], ["alloc", second.id, 16], ["free", first.id, True], ["free", second.id, True]]
    _expect(instance, UP, *asked)


@pytest.mark.slow
def test_changes_of_waiting_jobs(instance: FluxInstance) -> None:
    running, job = _submit(instance, "sleep", "1000"), _submit(instance)
    begin: list[Any] = [UP, ["alloc", running.id, 16], ["alloc", job.id, 16]]
    _expect(instance, *begin)
    instance.rpc("job-manager.urgency", {"id": job.id, "urgency": 20})
    begin += [["prioritize", [[job.id, 20]]], ["cancel", job.id], ["alloc", job.id, 20]]
    _expect(instance, *begin)
    instance.rpc("job-manager.queue-start", {"start": False, "all": True})
    begin += [["cancel", job.id]]
    _expect(instance, *begin)
    assert "annotations" not in job.info()
    instance.rpc("job-manager.queue-start", {"start": True, "all": True})
    begin += [["alloc", job.id, 20]]
    _expect(instance, *begin)
    job.cancel()
    assert job.result().values["exception_type"] == "cancel"
    _expect(instance, *begin, ["cancel", job.id])


@pytest.mark.slow
def test_resources_that_come_and_go(instance: FluxInstance) -> None:
    instance.rpc("resource.drain", {"targets": "0", "reason": "x"})
    job = _submit(instance)
    _expect(instance, UP, ["resources", {"down": "0"}], ["alloc", job.id, 16])
    instance.rpc("resource.undrain", {"targets": "0"})
    assert job.result().exit_code == 0
    assert _told(instance)[3:] == [["resources", {"up": "0"}], ["free", job.id, True]]


@pytest.mark.slow
def test_running_jobs_outlive_their_scheduler(instance: FluxInstance, path: str) -> None:
    running, waiting = _submit(instance, "sleep", "1000"), _submit(instance)
    _expect(instance, UP, ["alloc", running.id, 16], ["alloc", waiting.id, 16])
    instance.rpc("module.remove", {"name": "recorder"}, timeout=DEADLINE)
    status = instance.rpc("job-manager.queue-status", {})
    assert (status["start"], status["stop_reason"]) == (False, "Scheduler is offline")
    eventually(lambda: "annotations" not in waiting.info(), "still annotated")
    assert instance.rpc("job-manager.alloc-query") == {"queue_length": 1, "alloc_pending": 0, "running": 1}
    _load(instance, path)
    _expect(instance, UP, ["hello", running.id, 16], ["alloc", waiting.id, 16])
    instance.rpc("module.remove", {"name": "recorder"}, timeout=DEADLINE)
    _load(instance, "sched-simple")
    running.cancel()
    assert waiting.result().exit_code == 0


@pytest.mark.slow
def test_limited_number_of_requests(instance: FluxInstance, path: str) -> None:
    instance.rpc("module.remove", {"name": "recorder"}, timeout=DEADLINE)
    _load(instance, path, "queue-depth=1")
    running = _submit(instance, "sleep", "1000")
    running.wait_event("alloc")
    jobs = [_submit(instance), _submit(instance)]
    begin: list[Any] = [UP, ["alloc", running.id, 16], ["alloc", jobs[0].id, 16]]
    _expect(instance, *begin)
    urgent = _submit(instance, urgency=20)
    begin += [["cancel", jobs[0].id], ["alloc", urgent.id, 20]]
    _expect(instance, *begin)
    assert instance.rpc("job-manager.alloc-query") == {"queue_length": 2, "alloc_pending": 1, "running": 1}
    running.cancel()
    assert [job.result().exit_code for job in (urgent, *jobs)] == [0, 0, 0]


@pytest.mark.slow
def test_what_the_scheduler_refuses(instance: FluxInstance) -> None:
    with pytest.raises(pytest_flux.FluxError) as caught:
        instance.rpc("feasibility.check", {"jobspec": from_command(["true"], nodes=99, tasks=99)})
    assert caught.value.errnum == errno.EOVERFLOW
    denied = instance.submit(["true"], nodes=99, num_tasks=99, flags="novalidate")
    assert denied.result().values["exception_type"] == "alloc"
    job = _submit(instance, "sleep", "1000")
    job.wait_event("start")
    update = {"id": job.id, "updates": {"attributes.system.duration": 3600.0}}
    assert instance.rpc("job-manager.update", update) == {}
    update["updates"] = {"attributes.system.duration": 5e9}
    with pytest.raises(pytest_flux.FluxError) as caught:
        instance.rpc("job-manager.update", update)
    assert (caught.value.errnum, caught.value.text) == (errno.EPERM, "scheduler refused expiration update")
    assert job.info()["duration"] == 3600.0


@pytest.mark.slow
def test_there_is_one_scheduler_at_a_time(instance: FluxInstance, path: str) -> None:
    for other, name in ((path, "second"), ("sched-simple", None)):
        request = {"path": other, "args": []} if name is None else {"path": other, "args": [], "name": name}
        with pytest.raises(pytest_flux.FluxError) as caught:
            instance.rpc("module.load", request, timeout=DEADLINE)
        assert caught.value.errnum == errno.EEXIST
    with pytest.raises(pytest_flux.FluxError) as caught:
        instance.rpc("resource.acquire")
    assert caught.value.errnum == errno.EBUSY
    assert _submit(instance).result().exit_code == 0


@pytest.mark.system_flux
@pytest.mark.slow
@pytest.mark.since(changes.PYTHON_MODULES)
def test_scheduler_works_after_loading_a_c_plugin(
    system_flux: str, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    monkeypatch.setenv("PATH", f"{os.path.dirname(system_flux)}:{os.defpath}")
    with pytest_flux.start(broker="embedded") as flux:
        flux.rpc("module.remove", {"name": "sched-simple"})
        _load(flux, path)
        flux.rpc("job-manager.jobtap", {"load": "alloc-bypass.so"}, timeout=DEADLINE)
        job = flux.submit(["true"])
        assert job.result(timeout=DEADLINE).success
        assert ["alloc", job.id, 16] in flux.rpc("recorder.told")["told"]
