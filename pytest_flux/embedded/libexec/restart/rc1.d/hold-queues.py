"""A restart with an installed Fluxion: hold the queues until the nodes are up.

Fluxion is loaded before any node is up, and then rejects saved jobs that ask for nodes as unsatisfiable.
Nodes come up only after rc1, so a process that outlives rc1 starts the queues again. The hold is never saved.

`flux modprobe` executes this file after flux-core's own rc1 (see ``launcher/scheduler.py``).
"""

import json
import subprocess
import sys
import time
from typing import Any

import flux
import flux.job
import flux.kvs
from flux.idset import IDset
from flux.modprobe import task
from flux.resource import ResourceSet

# launcher/scheduler.py has the same text. This file runs in Flux's Python, which cannot import pytest-flux.
REASON = "waiting for the nodes after a restart"

_SCHEDULER = "sched-fluxion-qmanager"
_CONNECTED = "connected"
_FIRST_INTERVAL, _LAST_INTERVAL = 0.005, 1.0


@task(  # type: ignore[untyped-decorator]
    "pytest-flux-hold-queues",
    ranks="0",
    after=["job-manager", "job-list"],
    before=[_SCHEDULER],
    needs=["job-manager", "job-list", _SCHEDULER],
    needs_attrs=["!broker.recovery-mode"],
)
def hold_queues(context: Any) -> None:  # noqa: ANN401 - Flux has no types
    """Stop the started queues, if there are pending jobs."""
    handle = context.handle
    if not _pending_jobs(handle):
        return
    queues = _started_queues(handle)
    if not queues:
        return
    for queue in queues:
        _set_queue(handle, queue, start=False, reason=REASON)
    # rc1 ends only when its output is closed, so the process must not inherit that.
    releaser = subprocess.Popen(
        ["flux", "python", __file__, json.dumps(queues)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    # Wait until it has connected, so that the initial program finds the queues started.
    assert releaser.stdout is not None
    with releaser.stdout:
        output = ""
        for line in releaser.stdout:
            if line == f"{_CONNECTED}\n":
                return
            output += line
    raise RuntimeError(f"cannot start the process that releases the queues: {output}")


def _pending_jobs(handle: Any) -> list[dict[str, Any]]:  # noqa: ANN401
    listing = flux.job.job_list(
        handle,
        max_entries=0,
        attrs=["nnodes"],
        userid=flux.constants.FLUX_USERID_UNKNOWN,
        states=flux.constants.FLUX_JOB_STATE_PENDING,
    )
    return list(listing.get_jobs())


def _started_queues(handle: Any) -> list[dict[str, str]]:  # noqa: ANN401
    """For each started queue, the part of a request that names it.

    This reads the saved state, because the job manager reports every queue as stopped until a scheduler is loaded.
    """
    try:
        saved = flux.kvs.get(handle, "checkpoint.job-manager").get("queue", [])
    except FileNotFoundError:
        saved = []
    if saved and handle.conf_get("job-manager.stop-queues-on-restart", False):
        return []
    is_started = {entry.get("name"): entry["start"] for entry in saved if "start" in entry}
    names = handle.rpc("job-manager.queue-list").get()["queues"]
    # By default, the anonymous queue is started, and named queues are stopped.
    if not names:
        return [{}] if is_started.get(None, True) else []
    return [{"name": name} for name in names if is_started.get(name, False)]


def _set_queue(handle: Any, queue: dict[str, str], **state: object) -> None:  # noqa: ANN401
    handle.rpc("job-manager.queue-start", {**queue, **state, "all": False, "nocheckpoint": True}).get()


def _has_nodes(handle: Any) -> bool:  # noqa: ANN401
    """Whether Fluxion has seen all usable nodes, or, while some are offline, enough for each pending job."""
    status = handle.rpc("resource.status").get()
    unusable = IDset(status["exclude"])
    for ranks in status["drain"]:
        unusable.add(ranks)
    online, offline = IDset(status["online"]) - unusable, IDset(status["offline"]) - unusable
    seen = handle.rpc("sched-fluxion-resource.status").get()
    down = ResourceSet(seen["down"]).ranks
    if online & down:
        return False
    up = ResourceSet(seen["all"]).ranks - down
    return not offline or all(job.get("nnodes", 0) <= len(up) for job in _pending_jobs(handle))


def release_queues(queues: list[dict[str, str]]) -> None:
    """Start the held queues when the nodes are up. If the instance exits first, a request fails and ends this."""
    handle = flux.Flux()
    print(_CONNECTED, flush=True)
    try:
        handle.rpc("state-machine.wait").get()
        interval = _FIRST_INTERVAL
        # Poll, because no request waits until the scheduler has seen a change.
        while not _has_nodes(handle):
            time.sleep(interval)
            interval = min(interval * 1.2, _LAST_INTERVAL)
    finally:
        for queue in queues:
            # With another reason, the user or the shutdown has stopped the queue meanwhile.
            if handle.rpc("job-manager.queue-status", queue).get().get("stop_reason") == REASON:
                _set_queue(handle, queue, start=True)


if __name__ == "__main__":
    release_queues(json.loads(sys.argv[1]))
