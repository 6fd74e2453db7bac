"""A fake broker that serves attributes."""

from __future__ import annotations

from typing import Any

from pytest_flux.launcher.directories.statedir import QUESTIONS
from pytest_flux.launcher.query import BrokerQuery
from pytest_flux.protocol.message import Message, encode_json
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.usock import Connection, UsockServer
from tests.launcher.sessions import DEADLINE


class Broker:
    """What answers attr.get, in the reactor of who asks."""

    def __init__(self, path: str, attributes: dict[str, str], *, refuse: bool = False) -> None:
        self.reactor = Reactor()
        self.path = path
        self.attributes = attributes
        self.answers: list[list[dict[str, Any]]] = []
        self.refuse = refuse
        self.server: UsockServer | None = None

    def listen(self) -> None:
        self.server = UsockServer(
            self.reactor, self.path, self._receive, lambda _: None, lambda uid: 0 if self.refuse else 1
        )

    def ask(self) -> list[dict[str, Any]]:
        def take(answers: list[dict[str, Any]]) -> None:
            self.answers.append(answers)
            self.reactor.stop()

        query = BrokerQuery(self.reactor, self.path, QUESTIONS, take, interval=0)
        timer = self.reactor.call_later(DEADLINE, self.reactor.stop)
        self.reactor.run()
        timer.cancel()
        query.cancel()
        (answers,) = self.answers
        return answers

    def _receive(self, connection: Connection, message: Message) -> None:
        # A supervisor also asks to be told when the broker runs, which this one never does.
        if message.topic == "state-machine.wait":
            return
        value = self.attributes.get(message.json()["name"])
        response = message.response(None, 2) if value is None else message.response(encode_json({"value": value}))
        connection.send(response)

    def close(self) -> None:
        if self.server is not None:
            self.server.close()
        self.reactor.close()
