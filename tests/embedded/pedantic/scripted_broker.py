"""The races of pedantic mode with scripted time, clients and processes."""

from __future__ import annotations

from types import SimpleNamespace

from pytest_flux.embedded.broker.races import clients, pedantic_tracker, windows
from pytest_flux.protocol.message import REQUEST, Message, encode_json

CLIENT, OTHER, QUICK, THIRD = range(1 << 30, (1 << 30) + 4)
"""Process ids that no real process can have: the races ignore the broker's own. QUICK runs `flux job`."""


class ScriptedBroker:
    """Stands in for the reactor, the router and /proc. Clients are runnable until they are added to ``asleep``."""

    uuid = "broker"

    def __init__(self, monkeypatch):
        self.now = 10.0
        self.asleep = set()
        self.load = 0.5
        self.held, self.served, self.refused, self.taken = [], [], [], []
        self.peers, self.routes = {}, {}
        self._timers = []
        for module in (clients, windows):
            monkeypatch.setattr(module, "is_runnable", lambda pid: pid not in self.asleep)
        monkeypatch.setattr(windows, "os", SimpleNamespace(getloadavg=lambda: (self.load, 0, 0), cpu_count=lambda: 2))
        monkeypatch.setattr(clients, "has_proc", lambda: True)
        monkeypatch.setattr(clients, "has_exited", lambda pid: False)
        monkeypatch.setattr(clients, "parent_of", lambda pid: 1)
        monkeypatch.setattr(clients, "children_finder", lambda: lambda pid: [])
        monkeypatch.setattr(pedantic_tracker, "starts_quickly", lambda pid: pid == QUICK)
        self.races = pedantic_tracker.PedanticRaces(
            self, self, lambda: self.held, lambda message: int(message.routes[0])
        )
        self.races.state_changed("run")

    # -- the reactor

    def monotonic(self):
        return self.now

    def call(self, callback):
        callback()

    call_soon = call

    def call_later(self, seconds, callback):
        self._timers.append((self.now + seconds, callback))

    # -- the router

    def request(self, message):
        if not self.races.intercept(message):
            self.served.append(message.topic)

    def refuse(self, message, errnum, text):
        self.refused.append((message.topic, errnum))

    def rpc(self, topic, payload, answered):
        answered(Message(REQUEST, topic, encode_json({"rootref": "old"})))

    # -- the script

    def advance(self, seconds):
        end = self.now + seconds
        while due := [timer for timer in self._timers if timer[0] <= end]:
            timer = min(due, key=lambda timer: timer[0])
            self._timers.remove(timer)
            self.now = timer[0]
            timer[1]()
        self.now = end

    def send(self, topic, pid=CLIENT, *, flags=0, via=(), rolemask=1, **payload):
        routes = [str(pid), *via]
        message = Message(REQUEST, topic, encode_json(payload), flags=flags, rolemask=rolemask, routes=routes)
        self.request(message)
        return message

    def wait(self, topic, pid=CLIENT, **payload):
        """Send a request that stays unanswered."""
        self.held.append(SimpleNamespace(topic=topic, message=self.send(topic, pid, **payload)))

    def hold(self, step, job_id=0, time_limit=0.0):
        """Ask for a step, which is added to ``taken`` when it may proceed."""
        self.races.delay(step, job_id, lambda: self.taken.append(step), time_limit)

    def submit(self, job_id):
        self.races.submitted(job_id, self.send("job-ingest.submit"))
        self.hold("schedule")
        self.served.clear()
