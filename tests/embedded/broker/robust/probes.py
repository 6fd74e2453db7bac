"""Probe brokers under load: a raw client, their peak memory, and whether they still answer."""

from __future__ import annotations

import socket

from pytest_flux import FluxInstance
from pytest_flux.client import Flux
from pytest_flux.protocol.message import NODEID_ANY, REQUEST, FrameDecoder, Message, encode_frame, encode_json
from tests.capabilities import peak_memory

MEGABYTE = 1 << 20

PEAK = 200 * MEGABYTE
"""What no broker may need, whatever clients do."""


def local(flux: FluxInstance, rank: int = 0) -> str:
    return flux.uri.replace("local-0", f"local-{rank}")


def memory(flux: FluxInstance) -> int:
    """The most that a broker has needed until now (the peak of its resident set)."""
    return max(peak_memory(broker.pid) for broker in flux.brokers)


class Client:
    """A client that writes and reads when the test says so."""

    def __init__(self, uri: str) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.settimeout(60)
        self._socket.connect(uri.removeprefix("local://"))
        self._decoder = FrameDecoder()
        assert self._socket.recv(1) == b"\0"

    def request(self, topic: str, payload: dict[str, object], count: int = 1, flags: int = 0) -> None:
        """Send requests with the matchtags from 1 on."""
        self._socket.sendall(
            b"".join(
                encode_frame(
                    Message(
                        REQUEST,
                        topic,
                        encode_json(payload),
                        flags=flags,
                        aux1=NODEID_ANY,
                        aux2=number + 1,
                        routes=[],
                    )
                )
                for number in range(count)
            )
        )

    def send(self, data: bytes) -> bool:
        """Send bytes. Returns whether the broker took them all."""
        try:
            self._socket.sendall(data)
        except OSError:
            return False
        return True

    def read(self, count: int) -> list[Message]:
        """The next answers. OSError or EOFError if the broker hangs up before."""
        got: list[Message] = []
        while len(got) < count:
            data = self._socket.recv(MEGABYTE)
            if not data:
                raise EOFError
            got += self._decoder.feed(data)
        return got

    def close(self) -> None:
        self._socket.close()


def check(flux: FluxInstance) -> None:
    """Every broker answers others."""
    for rank in range(len(flux.brokers)):
        with Flux(local(flux, rank)) as handle:
            assert handle.rpc("broker.ping", {"a": rank}).get(20)["a"] == rank
