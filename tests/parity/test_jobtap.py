"""Plugins of the job manager that are built in: what is left undone when they are removed."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from typing import Any

import pytest

import pytest_flux
from pytest_flux.client.jobspec import from_command
from tests.parity.instances import Engine

CONF: dict[str, Any] = {
    "policy": {"limits": {"duration": "1h", "job-size": {"max": {"nnodes": 1}}}},
    "queues": {"a": {}, "b": {}},
    "job-manager": {"plugins": [{"remove": ".post-event"}]},
}


@pytest.fixture
def instance(engine: Engine) -> Iterator[pytest_flux.FluxInstance]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(size=2, broker=engine.name, conf=CONF) as started:
            yield started


def ask(instance: pytest_flux.FluxInstance, topic: str, **payload: object) -> str:
    """The error that answers a request; nothing if there is none."""
    try:
        instance.rpc(topic, payload)
    except pytest_flux.FluxError as error:
        return f"{errno.errorcode[error.errnum]}: {error.text}"
    return ""


def submit(instance: pytest_flux.FluxInstance, **how: Any) -> str:
    """The reason why a job is refused."""
    try:
        instance.submit(["true"], **{"queue": "a", "time_limit": 60, **how}).cancel()
    except pytest_flux.FluxError as error:
        return str(error.text)
    return ""


def test_limits(instance: pytest_flux.FluxInstance) -> None:
    for plugin, how in (
        (".limit-duration", {"time_limit": 7200}),
        (".limit-job-size", {"nodes": 2, "num_tasks": 2}),
    ):
        assert "exceeds policy limit" in submit(instance, **how)
        assert ask(instance, "job-manager.jobtap", remove=plugin) == ""
        assert submit(instance, **how) == ""
        assert ask(instance, "job-manager.jobtap", load=plugin) == ""
        assert "exceeds policy limit" in submit(instance, **how)


@pytest.mark.slow
def test_dependencies(instance: pytest_flux.FluxInstance) -> None:
    for plugin, dependency in ((".begin-time", "begin-time:4102444800"), (".dependency-singleton", "singleton")):
        how = {"dependency": dependency, "name": "one"}
        assert submit(instance, **how) == ""
        assert ask(instance, "job-manager.jobtap", remove=plugin) == ""
        assert f'dependency scheme "{dependency.partition(":")[0]}" not supported' in submit(instance, **how)
        assert ask(instance, "job-manager.jobtap", load=plugin) == ""
        assert submit(instance, **how) == ""


def test_queries(instance: pytest_flux.FluxInstance) -> None:
    held = instance.submit(["true"], queue="a", time_limit=60, name="x", urgency=0)
    waiting = instance.submit(["true"], queue="a", time_limit=60, name="x", dependency="singleton")
    answer = instance.rpc("job-manager.jobtap-query", {"name": ".dependency-singleton"})
    assert answer == {
        "name": ".dependency-singleton",
        "path": "builtin",
        f"{os.getuid()}:x": {"count": 2, "singletons": [waiting.id]},
    }
    held.cancel()
    waiting.wait_event("dependency-remove")


def test_updates(instance: pytest_flux.FluxInstance) -> None:
    job = instance.submit(["true"], queue="a", time_limit=60, urgency=0)
    longer: dict[str, object] = {"attributes.system.duration": 7200.0}
    other: dict[str, object] = {"attributes.system.queue": "b"}
    for plugin, update in ((".update-duration", longer), (".update-queue", other)):
        (path,) = update
        assert ask(instance, "job-manager.jobtap", remove=plugin) == ""
        assert (
            ask(instance, "job-manager.update", id=job.id, updates=update)
            == f"EINVAL: update of {path} not supported"
        )
    assert ask(instance, "job-manager.jobtap", load=".update-duration", conf={"owner-allow-any": 0}) == ""
    assert "exceeds policy limit" in ask(instance, "job-manager.update", id=job.id, updates=longer)
    assert (
        ask(
            instance,
            "job-manager.jobtap",
            remove=".update-duration",
            load=".update-duration",
            conf={"owner-allow-any": 1},
        )
        == ""
    )
    assert ask(instance, "job-manager.jobtap", load=".update-queue") == ""
    for update in (other, longer):
        assert ask(instance, "job-manager.update", id=job.id, updates=update) == ""
    job.cancel()


def test_services_go_with_their_plugins(instance: pytest_flux.FluxInstance) -> None:
    # .post-event was removed by the configuration.
    event = {"id": 1, "name": "x"}
    assert ask(instance, "job-manager.post-event.post", **event).startswith("ENOSYS")
    assert ask(instance, "job-manager.jobtap", load=".post-event") == ""
    assert ask(instance, "job-manager.post-event.post", **event).startswith("ENOENT")
    assert ask(instance, "job-manager.jobtap", remove=".history") == ""
    assert ask(instance, "job-manager.history.get", slice="[:]").startswith("ENOSYS")
    assert ask(instance, "job-manager.jobtap", load=".history") == ""
    assert ask(instance, "job-manager.history.get", slice="[:]") == ""
    # What there is not.
    assert ask(instance, "job-manager.jobtap", remove="nope") == "ENOENT: Failed to find plugin to remove"
    assert ask(instance, "job-manager.jobtap", load=".nope").startswith("ENOENT")


@pytest.mark.system_flux
def test_loading_a_c_plugin_switches_to_the_job_modules_of_flux_core(
    system_flux: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The switch happens while no job is active. Afterwards, new jobs run and earlier jobs are still listed."""
    monkeypatch.setenv("PATH", f"{os.path.dirname(system_flux)}:{os.defpath}")
    with pytest_flux.start(size=2, broker="embedded") as instance:
        assert ask(instance, "job-manager.jobtap", load="nope.so") != ""
        before = instance.submit(["true"])
        assert before.result().success
        assert ask(instance, "job-manager.jobtap", load="alloc-bypass.so") == ""
        assert instance.rpc("job-manager.jobtap", {"query_only": True})["plugins"][-1] == "alloc-bypass.so"
        after = instance.submit(["sh", "-c", "echo $FLUX_TASK_RANK"], nodes=2, num_tasks=2)
        assert sorted(after.output().stdout.split()) == [b"0", b"1"]
        assert [job["id"] for job in instance.client.jobs.list()] == [after.id, before.id]


@pytest.mark.system_flux
def test_embedded_job_modules_are_restored_if_one_cannot_be_replaced(
    system_flux: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Loading a C plugin fails because flux-core's scheduler rejects queue-policy=easy. Jobs still run afterwards."""
    monkeypatch.setenv("PATH", f"{os.path.dirname(system_flux)}:{os.defpath}")
    with pytest_flux.start(broker="embedded") as instance:
        instance.rpc("module.remove", {"name": "sched-simple"})
        instance.rpc("module.load", {"path": "sched-simple", "args": ["queue-policy=easy"]})
        refused = ask(instance, "job-manager.jobtap", load="alloc-bypass.so")
        assert re.fullmatch("EINVAL: alloc-bypass.so: module.load .*/sched-simple.* queue-policy=easy: .+", refused)
        assert instance.submit(["true"]).result().success


def test_plugins_in_c_without_flux(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", os.defpath)
    with pytest_flux.start(broker="embedded") as instance:
        job = instance.submit(["sleep", "inf"])
        assert ask(instance, "job-manager.jobtap", load="./x.so") == (
            "EBUSY: ./x.so: C plugins can only be loaded while no job is active"
        )
        job.cancel()
        job.wait_event("clean")
        refused = ask(instance, "job-manager.jobtap", load="./x.so")
        assert refused.startswith("ENOSYS: ./x.so: C plugins need the job manager of an installed flux-core")


@pytest.mark.system_flux
def test_a_scheduler_in_a_process_leaves_the_job_modules_alone(
    system_flux: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", f"{os.path.dirname(system_flux)}:{os.defpath}")
    with pytest_flux.start(broker="embedded") as instance:
        modules = instance.run([system_flux, "config", "builtin", "module_path"], check=True).stdout.strip()
        instance.rpc("module.remove", {"name": "sched-simple"})
        instance.rpc("module.load", {"path": f"{modules}/sched-simple.py", "args": []})
        instance.rpc("module.remove", {"name": "job-list"})
        instance.rpc("module.load", {"path": "job-list", "args": []})
        paths = {module["name"]: module["path"] for module in instance.rpc("module.list")["mods"]}
        assert paths["job-list"] == "job-list"
        assert instance.submit(["true"]).result().success


def test_jobs_that_nobody_has_validated(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(size=1, broker=engine.name) as instance:
        for attribute, value, reason in (
            ("dependencies", {}, "dependencies object must be an array"),
            ("duration", "x", "failed to unpack duration: Expected real or integer, got string"),
            ("queue", 3, "Invalid argument"),
        ):
            spec = from_command(["true"])
            spec["attributes"]["system"][attribute] = value
            with pytest.raises(pytest_flux.FluxError) as caught:
                instance.submit(spec, flags="novalidate")
            assert caught.value.errnum == errno.EINVAL
            assert (caught.value.text or caught.value.strerror) == reason
