"""The requests that leave the instance unchanged, so that a loop which sends them is only polling.

Importing the services would slow down the start of every process. Instead, ``tests/clock/test_topics.py`` fails if
one of their methods has not been classified.
"""

from __future__ import annotations

from pytest_flux.client.waiting import GREETING

LOOKUPS = frozenset(
    {
        *("attr.get", "attr.list", "clock.now", "config.get", "job-info.lookup", "job-info.update-lookup"),
        *("job-list.job-stats", "job-list.list", "job-list.list-attrs", "job-list.list-id"),
        *("job-manager.queue-list", "job-manager.queue-status", "kvs.getroot", "kvs.lookup", "kvs.lookup-plus"),
        *("resource.sched-status", "resource.status", "sched.resource-status", GREETING),
    }
)
"""The common polls. They are answered promptly, and do not end a lease.

The instance may thus be behind the sender, so the answer must not depend on the time (``clock.now`` catches up).
"""

READING = LOOKUPS | {
    *("broker.conf-builtin", "broker.getenv", "clock.holds", "clock.next", "content.checkpoint-get", "content.load"),
    *("content-backing.checkpoint-get", "content-backing.gc-info", "content-backing.load"),
    *("content-backing.validate", "cron.list", "feasibility.check", "groups.get"),
    *("job-info.eventlog-watch", "job-info.eventlog-watch-cancel"),
    *("job-info.update-watch", "job-info.update-watch-cancel", "job-ingest.getinfo"),
    *("job-manager.alloc-query", "job-manager.drain", "job-manager.events-journal"),
    *("job-manager.events-journal-cancel", "job-manager.getattr", "job-manager.getinfo", "job-manager.history.get"),
    *("job-manager.idle", "job-manager.jobtap-query", "job-manager.list", "job-manager.resource-status"),
    "job-manager.vacant",
    *("kvs.namespace-list", "kvs.wait-version", "kvs-watch.cancel", "kvs-watch.lookup", "log.cancel", "log.dmesg"),
    *("module.list", "module.trace", "overlay.health", "overlay.monitor", "overlay.topology", "overlay.trace"),
    *("resource.get", "resource.journal", "resource.journal-cancel", "resource.monitor-waitup", "resource.topo-get"),
    *("rexec.environ", "rexec.list", "sched-fluxion-qmanager.params", "sched-fluxion-resource.params"),
    *("state-machine.get", "state-machine.monitor", "state-machine.wait"),
}

_OF_EVERY_MODULE = (".ping", ".rusage", ".stats-get")


def only_reads(topic: str) -> bool:
    """Whether a request leaves the instance unchanged."""
    return topic in READING or topic.endswith(_OF_EVERY_MODULE)
