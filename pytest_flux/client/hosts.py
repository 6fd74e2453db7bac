"""Map ranks to hosts, and hosts to ranks, in one instance."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.hostlist import decode_hostlist, encode_hostlist
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.limits import limit_note

if TYPE_CHECKING:
    from pytest_flux.client.handle import Flux


class InvalidTargetError(LookupError, PytestFluxError):
    """A text is neither an idset nor a hostlist."""


class HostMap:
    """The broker attribute ``hostlist``: the host of each rank, in order. Hosts may repeat."""

    __slots__ = ("hosts",)

    def __init__(self, hosts: list[str]) -> None:
        self.hosts = hosts

    @classmethod
    def of(cls, flux: Flux) -> HostMap:
        """Request the attribute from the instance. Raises FluxError, ProtocolError."""
        return cls(decode_hostlist(flux.getattr("hostlist")))

    def host_of(self, rank: int) -> str | None:
        """The host of ``rank``; None if the instance has no such rank."""
        return self.hosts[rank] if 0 <= rank < len(self.hosts) else None

    def rank_of(self, host: str) -> int | None:
        """The lowest rank on ``host``, None if no rank is there."""
        return self.hosts.index(host) if host in self.hosts else None

    def lookup(self, target: str) -> str:
        """Convert a set of ranks to a list of hosts, or a list of hosts to a set of ranks.

        Raises LookupError, with flux-core's message, for any other text, and for unknown ranks and hosts.
        """
        try:
            ranks = decode_site_idset(target)
        except ValueError:
            return encode_idset(self.ranks_of(target))
        hosts = []
        for rank in ranks:
            host = self.host_of(rank)
            if host is None:
                raise LookupError(f"rank {rank} is not in host map")
            hosts.append(host)
        return encode_hostlist(hosts)

    def ranks_of(self, target: str) -> list[int]:
        """The ranks on the hosts of a hostlist. Raises LookupError, as :meth:`lookup` does."""
        try:
            hosts = decode_hostlist(target)
        except ValueError as error:
            raise InvalidTargetError(f"target must be a valid idset or hostlist{limit_note(error)}") from None
        ranks = []
        for host in hosts:
            rank = self.rank_of(host)
            if rank is None:
                raise LookupError(f"host {host} not found in host map")
            ranks.append(rank)
        return ranks
