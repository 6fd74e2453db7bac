"""Ask an instance for everything that a test can change. ``baseline.py`` compares the answers."""

from __future__ import annotations

import errno
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.client.kvs import PRIMARY, Kvs
from pytest_flux.client.own_requests import own_requests
from pytest_flux.client.releases import OTHER_NAMES
from pytest_flux.plugin.instances.sharing.reloads import read_loads, request_log
from pytest_flux.plugin.instances.sharing.service_keys import is_service_directory, is_service_key
from pytest_flux.plugin.instances.sharing.state import Entries, Facts
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import is_job_namespace
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.job_state import INACTIVE
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.client.connection import Rpc
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.protocol.treeobj import TreeObject

_TIMEOUT = 10.0
# The attributes that users may change (flux-core's table in attr.c, and those of our clock). Do not compare the
# values of other attributes: only `flux setattr --force` changes them, and reading them all would double the cost of
# a check. If a test creates or removes an attribute, the list of names shows it.
_CHANGEABLE = frozenset(
    {
        "broker.exit-restart",
        "broker.module-nopanic",
        "clock.mode",
        "conf.shell_initrc",
        "conf.shell_pluginpath",
        "content.dump",
        "content.restore",
        "log-stderr-level",
    }
)
NOT_ASKED = "?"


class FactsQuery:
    """Requests the facts of an instance in two rounds. Each sends all its requests before it reads an answer."""

    def __init__(self, instance: FluxInstance) -> None:
        self._instance = instance
        self._fixed: set[str] | None = None
        # For each directory of services: its entry in the root when it was last listed, and the keys of tests in it.
        self._directories: dict[str, tuple[object, Entries]] = {}
        self._absent: set[str] = set()

    @property
    def _client(self) -> Flux:
        # Do not store the client: the instance replaces it if the time limit of a test has interrupted it.
        return self._instance.lifecycle.client

    @own_requests()
    def ask(self) -> Facts:
        """Request the facts. Raises FluxError or OSError if rank 0 is not responding."""
        simple = {topic: self._send(topic, payload) for topic, payload in _QUESTIONS.items()}
        lists = {rank: self._client.rpc("rexec.list", {}, nodeid=rank) for rank in range(self._instance.size)}
        log = request_log(self._client)
        answers = {topic: self._receive(rpc) for topic, rpc in simple.items()}
        facts = _read(answers)
        facts.loads = read_loads(log, _TIMEOUT)
        # The first answers tell which namespaces, attributes and queues there are now.
        roots = {name: self._send("kvs.getroot", root_payload(name)) for name in facts.namespaces}
        values = {name: self._send("attr.get", {"name": name}) for name in self._changeable(facts.attributes)}
        queues = {name: self._send("job-manager.queue-status", queue_payload(name)) for name in facts.queues}
        facts.inactive = self.inactive(answers["job-manager.stats-get"].get("inactive_jobs", 0))
        for name, rpc in values.items():
            facts.attributes[name] = str(self._receive(rpc).get("value"))
        for rank, rpc in lists.items():
            procs = self._receive(rpc).get("procs", ())
            facts.processes[rank] = {
                process["pid"]: process["cmd"] for process in procs if not _is_of_a_service(process["cmd"])
            }
        facts.queues = {name: self._receive(rpc) for name, rpc in queues.items()}
        facts.roots = {name: answer["rootref"] for name, rpc in roots.items() if (answer := self._receive(rpc))}
        return facts

    def _changeable(self, names: Collection[str]) -> list[str]:
        """The attributes whose values are compared. They include all that the instance did not have at first."""
        if self._fixed is None:
            self._fixed = {name for name in names if name not in _CHANGEABLE and not name.startswith("test")}
        return [name for name in names if name not in self._fixed]

    def kvs(self, namespace: str) -> Kvs:
        """Access to a namespace by name, independent of the environment of the tests."""
        return Kvs(self._client, namespace)

    def inactive(self, count: int) -> list[int]:
        """The ids of inactive jobs. `job-list` learns of them with a delay, so wait until it lists ``count`` jobs."""
        topic, request = "job-list.list", {"max_entries": 0, "attrs": [], "constraint": {"states": [INACTIVE]}}
        found: list[int] = []
        deadline = time.monotonic() + _TIMEOUT
        while len(found) < count and topic not in self._absent and time.monotonic() < deadline:
            found = [job["id"] for job in self._receive(self._send(topic, request)).get("jobs", ())]
        return found

    def entries(self, namespace: str) -> Entries:
        """The entries of a namespace's root directory as tree objects, without the keys of services."""
        found: Entries = {}
        for name, entry in self.kvs(namespace).ls().items():
            if is_service_directory(namespace, name, entry):
                found |= self._entries_beside_services(name, entry)
            else:
                found[name] = entry.json()
        return found

    def _entries_beside_services(self, directory: str, entry: TreeObject) -> Entries:
        known, found = self._directories.get(directory, (None, {}))
        if known != entry.json():
            listed = {f"{directory}.{name}": inner for name, inner in self.kvs(PRIMARY).ls(directory).items()}
            found = {key: inner.json() for key, inner in listed.items() if not is_service_key(key, inner)}
            self._directories[directory] = (entry.json(), found)
        return found

    def _send(self, topic: str, payload: Mapping[str, Any]) -> Rpc | None:
        """Send a request, under the method's name in this release of Flux. Return None if there is no such method."""
        if topic not in self._absent:
            return self._client.rpc(topic, dict(payload), nodeid=0)
        return self._send(OTHER_NAMES[topic], payload) if topic in OTHER_NAMES else None

    def _receive(self, rpc: Rpc | None) -> dict[str, Any]:
        if rpc is None:
            return {}
        try:
            return rpc.get(_TIMEOUT)
        except FluxError as error:
            # ENOSYS means that the service does not exist; EHOSTUNREACH that the broker is down, which `health`
            # shows; ENOTSUP that a namespace was removed after it was listed.
            if error.errnum == errno.ENOSYS:
                self._absent.add(rpc.topic)
                # Try the name that older releases have for the method. In these releases, the method takes no
                # arguments.
                return self._receive(self._send(rpc.topic, {}))
            if error.errnum not in (errno.ENOENT, errno.EHOSTUNREACH, errno.EINVAL, errno.ENOTSUP):
                raise
            return {}


_QUESTIONS: dict[str, dict[str, Any]] = {
    "attr.list": {},
    "config.get": {"banks": True},
    "module.list": {},
    "kvs.namespace-list": {},
    "job-manager.list": {"max_entries": 0},
    "job-manager.jobtap": {"query_only": True},
    "job-manager.queue-list": {},
    "job-manager.stats-get": {},
    "resource.status": {},
    "cron.list": {},
    "overlay.health": {},
}


def _is_of_a_service(command: str) -> bool:
    """Whether an installed Flux has started this process for itself: a job shell, a module, or a job validator.

    In older releases, the list of processes has only the first word of each command. For the helpers that is `flux`,
    so the command `flux` counts as a helper, too.
    """
    return (
        command == "flux"
        or command.startswith(("flux job-", "flux module-"))
        or command.rpartition("/")[2] in ("flux-shell", "flux-imp")
    )


def queue_payload(name: str) -> dict[str, str]:
    """The part of a request that selects a queue, which may be the anonymous one."""
    return {"name": name} if name else {}


def root_payload(namespace: str) -> dict[str, Any]:
    """The part of a request that selects a KVS namespace."""
    return {"namespace": namespace, "flags": 0}


def _read(answers: Mapping[str, dict[str, Any]]) -> Facts:
    facts = Facts()
    facts.attributes = dict.fromkeys(answers["attr.list"].get("names", ()), NOT_ASKED)
    if "queues" in answers["job-manager.queue-list"]:
        # Without named queues, there is an anonymous one.
        facts.queues = {name: {} for name in answers["job-manager.queue-list"]["queues"] or [""]}
    facts.config = answers["config.get"]
    facts.modules = frozenset(module["name"] for module in answers["module.list"].get("mods", ()))
    facts.plugins = frozenset(answers["job-manager.jobtap"].get("plugins", ()))
    spaces = answers["kvs.namespace-list"].get("namespaces", ())
    # Ignore the namespaces of jobs, because they are removed with their jobs.
    names = (str(space["namespace"]) for space in spaces)
    facts.namespaces = frozenset(name for name in names if not is_job_namespace(name))
    for job in answers["job-manager.list"].get("jobs", ()):
        if job["state"] == INACTIVE:
            facts.zombies.append(job["id"])
        else:
            facts.jobs[job["id"]] = job
    for ranks, drain in answers["resource.status"].get("drain", {}).items():
        facts.drains.update(dict.fromkeys(map(str, decode_idset(ranks)), str(drain.get("reason", ""))))
    facts.cron = {str(task["id"]): str(task.get("name", "")) for task in answers["cron.list"].get("entries", ())}
    facts.health = str(answers["overlay.health"].get("status", "full"))
    return facts
