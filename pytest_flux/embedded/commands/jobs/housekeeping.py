"""`flux housekeeping`: control the program that cleans up nodes after a job."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pytest_flux.client.handle import instance_time
from pytest_flux.client.hosts import HostMap
from pytest_flux.client.releases import running_housekeeping
from pytest_flux.embedded.commands.argument_values import integer
from pytest_flux.embedded.commands.arguments import ArgumentCommand, connect
from pytest_flux.embedded.commands.format import Format, find_format
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.fluid import FORMS, encode_fluid, parse_fluid
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

FORMATS = {
    "default": (
        "Default flux-housekeeping format string",
        "{id.f58:>12} {nnodes:>6} {pending.nnodes:>7} {runtime!F:>8} {nodelist}",
    ),
    "pending": (
        "flux-housekeeping format string including active nodes only",
        "{id.f58:>12} {pending.nnodes:>7} {runtime!F:>8} {pending.nodelist}",
    ),
}
_NODES = {"ranks": "RANKS", "nodelist": "NODELIST", "nnodes": "NNODES"}
HEADINGS = {
    **{f"id{form}": "JOBID" for form in ("", *(f".{form}" for form in FORMS))},
    "t_start": "T_START",
    "runtime": "RUNTIME",
    **_NODES,
    **{f"allocated.{name}": heading for name, heading in _NODES.items()},
    "pending.ranks": "ACTIVE_RANKS",
    "pending.nodelist": "ACTIVE_NODES",
    "pending.nnodes": "#ACTIVE",
}
_MERGED = frozenset((*_NODES, *(f"pending.{name}" for name in _NODES)))
"""Jobs that differ only in these fields are shown in one line."""


class Cleaning:
    """A line of the output: nodes that are cleaned up after a job. Jobs share a line if only their nodes differ."""

    def __init__(self, job: str, info: dict[str, Any], hosts: HostMap, now: float) -> None:
        self._id = parse_fluid(job)
        self._hosts = hosts
        self._times = {"t_start": info["t_start"], "runtime": now - info["t_start"]}
        self.ranks = {kind: set(decode_idset(info[kind])) for kind in ("allocated", "pending")}

    def field(self, name: str) -> Any:  # noqa: ANN401
        """Return the value of a field."""
        first, _, rest = name.partition(".")
        if first == "id":
            return encode_fluid(self._id, rest or "f58")
        if name in self._times:
            return self._times[name]
        ranks = sorted(self.ranks["pending" if first == "pending" else "allocated"])
        kind = rest or first
        if kind == "nodelist":
            return encode_hostlist(self._hosts.hosts[rank] for rank in ranks)
        return encode_idset(ranks) if kind == "ranks" else len(ranks)


def _ranks_of(target: str, hosts: HostMap) -> frozenset[int]:
    """Return the ranks for a list of ranks or hosts. Raises ValueError."""
    try:
        return frozenset(decode_site_idset(target))
    except ValueError:
        pass
    try:
        return frozenset(hosts.ranks_of(target))
    except LookupError as error:
        raise ValueError(str(error)) from None


def list_jobs(options: Options, context: Context) -> int:
    """Print the jobs whose nodes are being cleaned up."""
    output = Format(find_format(options.text("format", "default"), FORMATS, "flux-housekeeping"), HEADINGS)
    with connect() as flux:
        hosts, now = HostMap.of(flux), instance_time(flux)
        running = running_housekeeping(flux.rpc("job-manager.stats-get").get())
    target = options.get("include")
    included = _ranks_of(target, hosts) if target else None
    lines: dict[tuple[object, ...], Cleaning] = {}
    for job, info in running.items():
        cleaning = Cleaning(job, info, hosts, now)
        for ranks in cleaning.ranks.values():
            ranks &= ranks if included is None else included
        if cleaning.ranks["allocated"]:
            key = tuple(cleaning.field(name) for name in output.fields if name not in _MERGED)
            same = lines.setdefault(key, cleaning)
            for kind, ranks in same.ranks.items():
                ranks |= cleaning.ranks[kind]
    output.print(list(lines.values()), header=not options.has("no-header"))
    return 0


def kill(options: Options, context: Context) -> int:
    """Send a signal to the housekeeping program."""
    job, target = options.get("jobid"), options.get("targets")
    request: dict[str, Any] = {"signum": integer(options, context, "signal", 15)}
    if job is None and target is None and not options.has("all"):
        raise ValueError("specify at least one of --targets, --jobid, or --all")
    if job is not None and options.has("all"):
        raise ValueError("do not specify --jobid with --all")
    if job is not None:
        request["jobid"] = parse_fluid(job)
    with connect() as flux:
        if target is not None:
            request["ranks"] = encode_idset(_ranks_of(target, HostMap.of(flux)))
        flux.rpc("job-manager.housekeeping-kill", request).get()
    return 0


COMMANDS = (
    ArgumentCommand(
        "flux-housekeeping",
        summary="List and signal housekeeping tasks",
        subcommands=(
            ArgumentCommand(
                "flux-housekeeping list",
                list_jobs,
                summary="List jobs in housekeeping",
                options=(
                    Option("include", "i", "HOSTS|RANKS", usage="Only these nodes"),
                    Option("no-header", "n", usage="Print no header"),
                    Option("format", "o", "FORMAT", usage="Output format or format name; 'help' lists the names"),
                ),
            ),
            ArgumentCommand(
                "flux-housekeeping kill",
                kill,
                summary="Signal housekeeping tasks",
                options=(
                    Option("signal", "s", "SIGNUM", usage="Signal number (default: 15, SIGTERM)"),
                    Option("targets", "t", "RANKS|HOSTS", usage="Only on these nodes"),
                    Option("jobid", "j", "JOBID", usage="Only for this job"),
                    Option("all", usage="For all jobs"),
                ),
            ),
        ),
    ),
)
