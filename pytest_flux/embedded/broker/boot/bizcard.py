"""Business cards: one line of JSON that each broker publishes over PMI, so that others can connect to it.

flux-core writes ``{"host":NAME,"uri":[URI...],"pubkey":KEY?}``, as recorded. Brokers of this package have no
key. They add ``"machine"``, which identifies the real machine, whatever host name the broker has. Rank 0 also adds
``"secret"``. Only processes that the launcher has started can read it, so brokers use it to authenticate themselves
to their parents.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.boot.pmi_client import BootError
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.json_value import compact_ascii, loads

# Characters that some PMI servers change. Hydra and Slurm cut values at white space, and Hydra of MPICH 5 drops
# backslashes, which JSON needs. The path in a URI may contain such characters, so they are written as %XX.
_FRAGILE = r"[^!#$&-\[\]-~]"
_ESCAPED = r"(?:%[0-9A-F]{2})+"


class Bizcard(NamedTuple):
    """A broker's host name, the URIs on which it listens for children, and optionally key, machine and secret."""

    host: str
    uri: tuple[str, ...] = ()
    pubkey: str | None = None
    machine: str | None = None
    secret: str | None = None

    def find_uri(self, scheme: str = "") -> str | None:
        """The first URI that begins with ``scheme`` (such as ``ipc://``); None if there is none."""
        return next((uri for uri in self.uri if uri.startswith(scheme)), None)

    def encode(self) -> str:
        """The card as JSON without white space. Raises ProtocolError for a URI without a scheme."""
        card: dict[str, Any] = {"host": self.host, "uri": list(self.uri)}
        if self.pubkey is not None:
            card["pubkey"] = self.pubkey
        if self.machine is not None:
            card["machine"] = self.machine
            card["uri"] = [re.sub(_FRAGILE, _escape, uri) for uri in self.uri]
        if self.secret is not None:
            card["secret"] = self.secret
        _check_uris(card["uri"])
        return compact_ascii(card)

    def frame(self) -> tuple[str, str]:
        """The text before and after the URIs, which is the same in all cards that differ only in their URIs."""
        begin, end = self._replace(uri=()).encode().split('"uri":[]', 1)
        return f'{begin}"uri":[', f"]{end}"

    @classmethod
    def decode(cls, text: str) -> Bizcard:
        """Decode a card; unknown keys are ignored.

        Raises ProtocolError if the text is not a JSON object, lacks ``host`` or ``uri``, or has a value of the wrong
        type.
        """
        try:
            card = loads(text)
        except (ValueError, RecursionError) as error:
            raise ProtocolError("business card is not JSON", str(error)) from None
        if not isinstance(card, dict):
            raise ProtocolError("business card is not a JSON object", repr(text[:64]))
        uris = card.get("uri")
        if not isinstance(uris, list) or not all(isinstance(uri, str) for uri in uris):
            raise ProtocolError("business card without an array of URIs", repr(text[:64]))
        host, pubkey, machine, secret = (_string(card, key) for key in ("host", "pubkey", "machine", "secret"))
        if host is None:
            raise ProtocolError("business card without a host", repr(text[:64]))
        _check_uris(uris)
        if machine is not None:
            uris = [re.sub(_ESCAPED, _unescape, uri) for uri in uris]
        return cls(host, tuple(uris), pubkey, machine, secret)


def machine_identity() -> str:
    """A text that is equal for two processes if they run in the same container of the same machine."""
    # Combine several facts. Containers of one machine share its boot_id, but not the host name and the directory of
    # sockets. Cloned virtual machines may share host name and /etc/machine-id, but not the boot_id.
    try:
        # Read bytes: in text mode, Python may import a codec, which costs memory in each broker.
        with open("/proc/sys/kernel/random/boot_id", "rb") as file:
            boot = file.read().strip().decode()
    except OSError:
        boot = "-"
    return f"{boot}@{os.uname().nodename}"


def _string(card: dict[str, Any], key: str) -> str | None:
    value = card.get(key)
    if value is not None and not isinstance(value, str):
        raise ProtocolError(f"business card whose {key} is not a string", repr(value)[:64])
    return value


def _check_uris(uris: list[str]) -> None:
    for uri in uris:
        if "://" not in uri:
            raise ProtocolError("business card with a URI without a scheme", repr(uri[:64]))


def _escape(match: re.Match[str]) -> str:
    return "".join(f"%{byte:02X}" for byte in os.fsencode(match[0]))


def _unescape(match: re.Match[str]) -> str:
    return os.fsdecode(bytes.fromhex(match[0].replace("%", "")))


def require_one_machine(cards: Sequence[Bizcard], method: str) -> None:
    """Raise BootError unless all brokers run on one host, which embedded brokers require."""
    machines = [_machine(card, method) for card in cards]
    remote = [rank for rank, machine in enumerate(machines) if machine != machines[0]]
    if not remote:
        return
    subject = f"rank {remote[0]} runs" if len(remote) == 1 else f"ranks {encode_idset(remote)} run"
    hosts = encode_hostlist(dict.fromkeys(cards[rank].host for rank in remote))
    raise BootError(
        f"this embedded broker supports only one host; {subject} on {hosts}: "
        "install flux-core for multi-host instances"
    )


def _machine(card: Bizcard, method: str) -> str:
    if method != "config":
        return card.machine or card.host
    # A configured host that only has UNIX sockets is this machine, whatever its name.
    return "" if all(uri.startswith("ipc://") for uri in card.uri) else card.host
