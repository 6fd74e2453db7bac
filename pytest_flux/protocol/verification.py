"""Check whether a node has the expected resources: `[resource.verify]` and `flux R verify`."""

from __future__ import annotations

from typing import NamedTuple

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.resource_set import Node, children_text

_KINDS = ("hostname", "core", "gpu")
_MODES = ("strict", "allow-extra", "allow-missing", "ignore")


class Verification(NamedTuple):
    """How strictly each kind of resource is compared: ``strict``, ``allow-extra``, ``allow-missing`` or ``ignore``.

    Source: flux-config-resource(5) and flux-core's librlist/verify_config.c.
    """

    hostname: str = "strict"
    core: str = "strict"
    gpu: str = "strict"

    @classmethod
    def decode(cls, value: object) -> Verification:
        """Read ``resource.verify``. Raises ProtocolError in flux-core's words."""
        if isinstance(value, bool):
            return cls() if value else cls("ignore", "ignore", "ignore")
        if not isinstance(value, dict):
            raise ProtocolError("verify must be a table or boolean")
        for name, mode in value.items():
            if not isinstance(mode, str):
                raise ProtocolError(f"verify.{name} mode must be a string")
            if mode not in _MODES:
                raise ProtocolError(f"verify.{name}: unknown verify mode '{mode}'")
            if name not in ("default", *_KINDS):
                raise ProtocolError(f"verify: unsupported resource type: {name}")
        default = value.get("default", "strict")
        hostname, core, gpu = (str(value.get(kind, default)) for kind in _KINDS)
        return cls(hostname, core, gpu)

    def missing(self, rank: int, expected: Node, actual: Node) -> str:
        """Describe a wrong host name or missing resources of a node, in flux-core's words. Empty if all is well."""
        if self.hostname == "strict" and expected.hostname not in ("", actual.hostname):
            return f"rank {rank} got hostname '{actual.hostname}', expected '{expected.hostname}'"
        lacks = self._difference(expected, actual, "allow-extra")
        return f"rank {rank} ({actual.hostname}) missing resources: {lacks}" if lacks else ""

    def extra(self, rank: int, expected: Node, actual: Node) -> str:
        """Describe the unexpected resources of a node, in flux-core's words. Empty if there are none."""
        more = self._difference(actual, expected, "allow-missing")
        return f"rank {rank} ({actual.hostname}) has extra resources: {more}" if more else ""

    def _difference(self, node: Node, other: Node, mode: str) -> str:
        """Resources that ``node`` has and ``other`` lacks, of those kinds that are set to "strict" or ``mode``."""
        cores = node.cores & ~other.cores if self.core in ("strict", mode) else 0
        gpus = node.gpus & ~other.gpus if self.gpu in ("strict", mode) else 0
        return children_text(cores, gpus)


STRICT = Verification()

DEFAULT = Verification(core="allow-extra", gpu="ignore")
"""The default of ``resource.verify``."""
