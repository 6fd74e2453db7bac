"""`flux hostlist`: combine lists of hosts (RFC 29), which are given as text or come from the instance or jobs."""

from __future__ import annotations

import errno
import os
import select
import sys
from itertools import groupby
from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.argument_values import integer
from pytest_flux.embedded.commands.arguments import ArgumentCommand, connect
from pytest_flux.embedded.commands.command import CommandError
from pytest_flux.embedded.text_file import read_stdin
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.hostlist import decode_host_lines, decode_hostlist, encode_hostlist, host_order
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.limits import limit_note
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

OPTIONS = (
    Option("expand", "e", usage="Expand the hostlist"),
    Option("delimiter", "d", "S", usage="Delimiter for expanded names (default: a space)"),
    Option("count", "c", usage="Print the number of hosts"),
    Option("nth", "n", "[-]IDS", usage="Select the hosts at these indices; -IDS counts from the end"),
    Option("find", "F", "HOSTS", usage="Print the indices of hosts"),
    Option("limit", "L", "N", usage="Select the first N hosts, or the last with -N"),
    Option("sort", "S", usage="Sort the hosts"),
    Option("exclude", "x", "HOSTS|IDS", usage="Exclude hosts by name or index"),
    Option("union", "u", usage="Sort the hosts and remove duplicates"),
    Option("unique", usage="Same as --union"),
    Option("intersect", "i", usage="Print the intersection of all sources"),
    Option("minus", "m", usage="Subtract the other sources from the first"),
    Option("xor", "X", usage="Print the symmetric difference of all sources"),
    Option("fallback", "f", usage="Treat an unknown job id as a host name"),
    Option("local", "l", usage="Default to the hosts of the job or instance instead of stdin"),
    Option("quiet", "q", usage="Print nothing; the exit code is 1 if there is no host"),
)
_EXCLUSIVE = (("expand", "count"), ("intersect", "minus", "xor"))


class _Sources:
    """Reads lists of hosts. It connects to the instance only if a list needs it."""

    def __init__(self, *, fallback: bool) -> None:
        self._fallback = fallback
        self._flux: Flux | None = None

    def close(self) -> None:
        """Close the connection."""
        if self._flux is not None:
            self._flux.close()

    @property
    def flux(self) -> Flux:
        """The connection to the instance, which is opened at the first use."""
        if self._flux is None:
            self._flux = connect()
        return self._flux

    def read(self, source: str) -> list[str]:
        """Return the hosts for an argument of the command. Raises CommandError."""
        if source == "instance":
            return decode_hostlist(self.flux.getattr("hostlist"))
        if source == "local":
            job = os.environ.get("FLUX_JOB_ID")
            return self.read("instance") if job is None else self._of_job(job)
        if source in ("avail", "available"):
            return self._available()
        if source in ("stdin", "-"):
            _wait_for_stdin()
            text = read_stdin()
            try:
                return decode_host_lines(text)
            except ProtocolError as error:
                raise CommandError(f"stdin: {error}") from None
        try:
            return self._of_job(source)
        except ProtocolError:
            pass
        try:
            return decode_hostlist(source)
        except ProtocolError as error:
            raise CommandError(f"Invalid jobid or hostlist {source}{limit_note(error)}") from None

    def _of_job(self, text: str) -> list[str]:
        """Return the hosts of a job. Raises ProtocolError if the text is not a job id."""
        job_id = parse_fluid(text)
        try:
            job = self.flux.rpc("job-list.list-id", {"id": job_id, "attrs": ["nodelist"]}).get()["job"]
        except FluxError as error:
            if error.errnum != errno.ENOENT:
                raise CommandError(f"job {text}: {error.text or error.strerror}") from None
            if not self._fallback:
                raise CommandError(f"job {text} not found") from None
            return decode_hostlist(text)
        return decode_hostlist(job.get("nodelist", ""))

    def _available(self) -> list[str]:
        status = self.flux.rpc("resource.status", nodeid=0).get()
        gone = {rank for name in ("offline", "exclude", "torpid") for rank in decode_idset(status.get(name, ""))}
        gone |= {rank for ranks in status["drain"] for rank in decode_idset(ranks)}
        hosts = self.read("local")
        # Like flux-core, take the instance's ranks for positions, even among the hosts of a job.
        ranks = [rank for rank in range(len(self.read("instance"))) if rank not in gone]
        if ranks and ranks[-1] >= len(hosts):
            raise CommandError(
                "Hostlist index out of range: in a job that lacks some nodes, flux-core cannot list the available "
                "hosts; use `flux hostlist local`"
            )
        return [hosts[rank] for rank in ranks]


def _without(hosts: list[str], others: list[str]) -> list[str]:
    """Subtract ``others`` from ``hosts``. Each host in ``others`` removes only one occurrence, the first."""
    left = list(hosts)
    for host in others:
        if host in left:
            left.remove(host)
    return left


def _once(hosts: list[str]) -> list[str]:
    return [host for host, _ in groupby(sorted(hosts, key=host_order))]


def _wait_for_stdin() -> None:
    """Wait for input. Like flux-core, fail after a timeout.

    The timeout helps users who expect the hosts of the current job, and do not know that the command reads stdin.
    """
    timeout = float(os.environ.get("FLUX_HOSTLIST_STDIN_TIMEOUT", "15"))
    try:
        descriptor = sys.stdin.fileno()
    except OSError:
        # stdin is not a file, for example in a test: read without a timeout.
        return
    if not select.select([descriptor], [], [], timeout)[0]:
        raise CommandError(f"timeout after {timeout}s waiting for stdin")


def _combined(lists: list[list[str]], options: Options) -> list[str]:
    first, *others = lists
    for other in others:
        known = set(other)
        if options.has("intersect"):
            first = _once([host for host in first if host in known])
        elif options.has("minus"):
            first = _without(first, other)
        elif options.has("xor"):
            mine = set(first)
            first = _once(
                [host for host in first if host not in known] + [host for host in other if host not in mine]
            )
        else:
            first = first + other
    return first


def _excluded(hosts: list[str], text: str) -> list[str]:
    try:
        unwanted = set(decode_hostlist(text))
    except ProtocolError as error:
        raise CommandError(f"Invalid hostlist {text}{limit_note(error)}") from None
    left = [host for host in hosts if host not in unwanted]
    if len(left) < len(hosts):
        return left
    try:
        # flux-core has split the text as a hostlist by now, so no release minds the order or empty elements.
        indices = set(decode_idset(text))
    except ProtocolError:
        return hosts
    return [host for index, host in enumerate(hosts) if index not in indices]


def _nth(hosts: list[str], text: str) -> list[str]:
    from_end = text.startswith("-")
    try:
        indices = decode_site_idset(text.removeprefix("-"))
    except ProtocolError as error:
        raise CommandError(f"IDset(): Invalid argument: {text.removeprefix('-')}{limit_note(error)}") from None
    if from_end:
        # -1 is the last host, but -0 is the first one, like 0.
        indices = [len(hosts) - index if index else 0 for index in reversed(indices)]
    if any(not 0 <= index < len(hosts) for index in indices):
        raise CommandError("Hostlist index out of range")
    return [hosts[index] for index in indices]


def _indices(hosts: list[str], text: str) -> str:
    found = []
    for host in decode_hostlist(text):
        if host not in hosts:
            raise CommandError(f"host '{host}' not found")
        found.append(str(hosts.index(host)))
    return " ".join(found)


def hostlist(options: Options, context: Context) -> int:
    """Combine the lists of hosts, and print the result."""
    for names in _EXCLUSIVE:
        chosen = [
            f"-{option.key}/--{option.name}"
            for option in OPTIONS
            if option.name in names and options.has(option.name)
        ]
        if len(chosen) > 1:
            raise context.command.parser().usage_error(f"argument {chosen[1]}: not allowed with argument {chosen[0]}")
    sources = _Sources(fallback=options.has("fallback"))
    try:
        default = "local" if options.has("local") else "stdin"
        hosts = _combined([sources.read(source) for source in options.arguments or [default]], options)
    finally:
        sources.close()
    if (text := options.get("exclude")) is not None:
        hosts = _excluded(hosts, text)
    if options.has("sort"):
        hosts.sort(key=host_order)
    if options.has("union") or options.has("unique"):
        hosts = _once(hosts)
    if limit := integer(options, context, "limit", 0):
        hosts = hosts[:limit] if limit > 0 else hosts[limit:]
    if (text := options.get("nth")) is not None:
        hosts = _nth(hosts, text)
    line = _line(hosts, options)
    if options.has("quiet"):
        return 0 if hosts else 1
    if line is not None:
        print(line)
    return 0


def _line(hosts: list[str], options: Options) -> str | None:
    """Return the line to print; None to print nothing."""
    if text := options.get("find"):
        return _indices(hosts, text)
    if options.has("count"):
        return str(len(hosts))
    if not hosts:
        return None
    if options.has("expand"):
        return (options.get("delimiter", " ") or "").replace("\\n", "\n").join(hosts)
    return encode_hostlist(hosts)


COMMANDS = (
    ArgumentCommand(
        "flux-hostlist",
        hostlist,
        usage="[OPTIONS] [SOURCES ...]",
        summary=("Combine hostlists. SOURCES may be instance, local, avail, stdin (-), a job id or a hostlist"),
        options=OPTIONS,
    ),
)
