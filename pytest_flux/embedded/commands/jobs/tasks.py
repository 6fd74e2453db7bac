"""`flux job taskmap` and `flux job hostpids`: where the tasks of a job run."""

from __future__ import annotations

import errno
import json
import os
from typing import TYPE_CHECKING, Any

from pytest_flux.client.job_follow import EXEC
from pytest_flux.embedded.commands.command import Command, CommandError, Context, reason
from pytest_flux.embedded.commands.jobs.common import parse_id
from pytest_flux.environment import site_environ
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.hostlist import decode_hostlist
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.job_state import ACTIVE, RUN
from pytest_flux.protocol.limits import MAX_TASKS
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.proctable import decode_hostpids
from pytest_flux.protocol.taskmap import Taskmap, decode_taskmap

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options


TASKMAP_OPTIONS = (
    Option("taskids", argument="NODEID", usage="Print idset of tasks on node NODEID"),
    Option("ntasks", argument="NODEID", usage="Print number of tasks on node NODEID"),
    Option("nodeid", argument="TASKID", usage="Print the node id of a task"),
    Option("hostname", argument="TASKID", usage="Print the hostname of a task"),
    Option("to", argument="FORMAT", usage="Convert to this format: raw, pmi, hosts or multiline"),
)


def print_taskmap(options: Options, context: Context) -> int:
    """Print a task map, or a value that is computed from it."""
    text = options.arguments[0]
    try:
        jobid = parse_fluid(text)
    except ValueError:
        try:
            print(_describe_taskmap(options, decode_taskmap(text, site_environ.release()), None))
        except ValueError as error:
            raise CommandError(f"error decoding taskmap: {error}") from None
        return 0
    with context.open() as flux:
        taskmap = _taskmap_of(flux, jobid)
        wants_hosts = options.has("hostname") or options.get("to") == "hosts"
        print(_describe_taskmap(options, taskmap, _hosts_of(flux, jobid) if wants_hosts else None))
    return 0


def _taskmap_of(flux: Flux, jobid: int) -> Taskmap:
    try:
        for event in flux.jobs.watch(jobid, EXEC):
            if event["name"] == "shell.start":
                return decode_taskmap(json.dumps(event["context"]["taskmap"]))
    except FluxError as error:
        if error.errnum == errno.ENOENT:
            raise CommandError("Unable to get job taskmap: no such job") from None
        raise CommandError(f"waiting for shell.start event: {reason(error)}") from None
    raise CommandError("No taskmap found for job")


def _hosts_of(flux: Flux, jobid: int) -> list[str]:
    R = json.loads(flux.jobs.lookup(jobid, "R")["R"])  # noqa: N806, the name it has
    return [host for text in R["execution"]["nodelist"] for host in decode_hostlist(text)]


def _describe_taskmap(options: Options, taskmap: Taskmap, hosts: list[str] | None) -> str:
    for name in ("taskids", "ntasks", "nodeid", "hostname"):
        if options.has(name):
            number = options.integer(name, -1)
            # With both options, flux-core takes the task from --nodeid and prints its host.
            asked = "hostname" if name == "nodeid" and options.has("hostname") else name
            return _describe_place(asked, number, taskmap, hosts)
    form = options.get("to")
    if form == "hosts":
        if hosts is None:
            raise CommandError("taskmap: can't use --to=hosts without a jobid")
        nodes = range(taskmap.nnodes)
        return "\n".join(f"{hosts[node]}: {encode_idset(taskmap.tasks_of(node))}" for node in nodes)
    if form == "multiline":
        return "\n".join(f"{task}: {taskmap.node_of(task)}" for task in range(taskmap.ntasks))
    encoders = {None: taskmap.encode_json, "raw": taskmap.encode_raw, "pmi": taskmap.encode_pmi}
    if form not in encoders:
        raise CommandError(f"invalid value --to={form}")
    return encoders[form]()


def _describe_place(name: str, number: int, taskmap: Taskmap, hosts: list[str] | None) -> str:
    if name in ("taskids", "ntasks"):
        if not 0 <= number < taskmap.nnodes:
            what = "No taskids for" if name == "taskids" else "failed to get task count for"
            raise CommandError(f"{what} node {number}: No such file or directory")
        tasks = taskmap.tasks_of(number)
        return encode_idset(tasks) if name == "taskids" else str(len(tasks))
    if not 0 <= number < taskmap.ntasks:
        raise CommandError(f"failed to get nodeid for task {number}: No such file or directory")
    node = taskmap.node_of(number)
    if name == "nodeid":
        return str(node)
    if hosts is None:
        raise CommandError("taskmap: can't use --hostname without a jobid")
    return hosts[node]


HOSTPIDS_OPTIONS = (
    Option("delimiter", "d", "STRING", usage='Print STRING between the pairs (default: ",")'),
    Option("ranks", "r", "IDSET", usage="Print only the tasks with these ranks"),
    Option("timeout", "t", "DURATION", usage="Give up if the job has not started after DURATION"),
)


def hostpids(options: Options, context: Context) -> int:
    """Print host and process id of each task of a running job."""
    name, ranks = options.arguments[0], options.text("ranks", "all")
    timeout = options.duration("timeout", 0.0) or None
    jobid = parse_id(name)
    try:
        chosen = None if ranks == "all" else set(decode_site_idset(ranks, limit=MAX_TASKS))
    except ProtocolError as error:
        raise CommandError(f"--ranks={ranks}: {error}: {os.strerror(errno.EINVAL)}") from None
    with context.open() as flux:
        _check_active(flux, jobid, name)
        processes = decode_hostpids(_ask_shell(flux, jobid, timeout))
    delimiter = (options.get("delimiter") or ",").replace("\\n", "\n")
    shown = [f"{host}:{pid}" for task, (host, pid) in processes.items() if chosen is None or task in chosen]
    print(delimiter.join(shown))
    return 0


def _check_active(flux: Flux, jobid: int, name: str) -> None:
    try:
        state = flux.jobs.get(jobid, ["state"])["state"]
    except FluxError as error:
        if error.errnum == errno.ENOENT:
            raise CommandError(f"{name}: No such job") from None
        raise CommandError(f"job list failed for {name}: {reason(error)}") from None
    if not state & ACTIVE:
        raise CommandError(f"hostpids: job {name} is inactive")


def _ask_shell(flux: Flux, jobid: int, timeout: float | None) -> dict[str, Any]:
    """Return the process table of a job, as soon as its tasks have started."""
    shell: dict[str, Any] = {}
    try:
        for event in flux.jobs.watch(jobid, EXEC, wait=True, timeout=timeout):
            if event["name"] == "shell.init":
                shell = event["context"]
            elif event["name"] == "shell.start":
                topic = f"{shell['service']}.proctable"
                return flux.rpc(topic, nodeid=shell["leader-rank"]).get()
    except TimeoutError:
        raise CommandError("hostpids: timeout waiting for shell.start event") from None
    except FluxError as error:
        raise CommandError(f"hostpids: {reason(error)}") from None
    raise CommandError("failed to get MPIR_proctable from job shell")


def find_shells(flux: Flux, name: str) -> tuple[str, list[int]]:
    """The service that runs processes beside a running job, and the job's ranks. Raises CommandError."""
    jobid = parse_id(name)
    try:
        job = flux.jobs.get(jobid, ["ranks", "state"])
    except FluxError as error:
        if error.errnum == errno.ENOENT:
            raise CommandError(f"job {name} not found") from None
        raise CommandError(f"unable to get info for job {name}: {reason(error)}") from None
    if job["state"] != RUN:
        raise CommandError(f"job {name} is not currently running")
    try:
        for event in flux.jobs.watch(jobid, EXEC, wait=True):
            if event["name"] == "shell.init":
                return f"{event['context']['service']}.rexec", decode_idset(job["ranks"])
    except FluxError as error:
        raise CommandError(f"failed to get shell.init event for {name}: {reason(error)}") from None
    raise CommandError(f"failed to get shell.init event for {name}")


COMMANDS = (
    Command("flux-job hostpids", hostpids, nargs=1, usage="[OPTIONS] JOBID", options=HOSTPIDS_OPTIONS, permute=True),
    Command(
        "flux-job taskmap",
        print_taskmap,
        nargs=(1, None),
        usage="[OPTION] JOBID|TASKMAP",
        options=TASKMAP_OPTIONS,
        permute=True,
    ),
)
