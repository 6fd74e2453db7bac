"""Every request of the embedded broker either only reads, and lets ``stretch`` skip polls, or is listed here."""

from __future__ import annotations

import importlib
import pkgutil
import time

import pytest

from pytest_flux.client.waiting import GREETING
from pytest_flux.clock.following.topics import READING, only_reads
from pytest_flux.embedded import broker
from pytest_flux.embedded.broker.core.service import Service

CHANGING_IN_ALL = {"config-reload", "debug", "disconnect", "stats-clear"}
CHANGING = {
    "attr": "rm set",
    "broker": "setenv",
    "clock-follow": "changed set settle",
    "clock": "advance at borrow cancel dismiss drive hold look mode off-clock rest stretch",
    "config": "load reload",
    "content-backing": "checkpoint-put fill mark store sweep",
    "content": "checkpoint-put dropcache flush mmap-add mmap-remove register-backing store unregister-backing",
    "cron": "create delete start stop sync",
    "event": "publish",
    "groups": "join leave update",
    "job-exec": "critical-ranks fake-power override start",
    "job-info": "credit",
    "job-ingest": "generator shutdown submit",
    "job-list": "job-state-pause job-state-unpause",
    "job-manager": (
        "exec-hello housekeeping-kill jobtap kill killall memo post-event.post purge purge-id "
        "queue-enable queue-start raise raiseall sched-hello sched-ready skip-scripts submit update "
        "urgency wait"
    ),
    "job-shell": "command start",
    "kvs-watch": "credit",
    "kvs": "commit namespace-create namespace-remove",
    "log": "append clear setattr",
    "module": "load remove status",
    "overlay": "disconnect-parent disconnect-subtree",
    "resource": (
        "acquire acquire-cancel acquire-mute drain expiration-update fake-power monitor-force-down reload undrain"
    ),
    "rexec": "attach credit exec kill wait write",
    "runat": "push",
    "sched": "expiration",
    "shutdown": "start",
    "state-machine": "post sd-notify",
}


def list_topics(service=Service):
    for each in service.__subclasses__():
        if each.name and each.__module__.startswith(broker.__name__):
            yield from (f"{each.name}.{method}" for method in each._methods.keys() - CHANGING_IN_ALL)
        yield from list_topics(each)


def test_every_request_is_classified():
    for module in pkgutil.walk_packages(broker.__path__, f"{broker.__name__}."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
    topics = set(list_topics())
    changing = {f"{service}.{method}" for service, methods in CHANGING.items() for method in methods.split()}
    assert {topic for topic in topics if not only_reads(topic)} == changing
    assert READING - topics == {GREETING}


@pytest.mark.flux(broker="embedded", clock="manual")
def test_only_a_change_resets_a_stretched_loop(flux_instance):
    pytest.importorskip("time_machine")

    def poll(topic, payload=None):
        start = time.time()
        flux_instance.rpc(topic, payload or {})
        time.sleep(1)
        return round(time.time() - start)

    with flux_instance.clock.follow(stretch="5s"):
        for _ in range(150):
            time.sleep(1)
        for topic in ("resource.sched-status", "job-manager.getinfo", "kvs.stats-get"):
            assert poll(topic) == 60, topic
        # This starts a stream, and cancels it.
        assert flux_instance.jobs == []
        assert poll("attr.list") == 60
        assert flux_instance.rpc("state-machine.get")["duration"] > 1000
        assert poll("log.clear") == 1
