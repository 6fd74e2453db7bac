"""The life of a broker: its states, and the actions on entering each (flux-core's state_machine.c).

A broker starts (load-builtins, join, config-sync, init), waits for the others (quorum), runs (run), and ends in
reverse (cleanup, shutdown, finalize, goodbye, unload-builtins, exit). States, their numbers and the names of events
are flux-core's, because other brokers, clients and users see them. ``NEXT`` is the table of transitions.

Three decisions are important:

* Events are queued, never handled immediately. An action may post an event at once (on rank 0, which has no parent:
  ``parent-none``), or later, when a program ends, a child leaves or a timer fires. Each event is handled in its own
  round of the reactor. So an action always finishes before the next transition. An event that has no meaning in the
  present state is logged and ignored, because several sources may report the same cause.
* Ranks are synchronized by observation, not by commands. A broker monitors the state of its parent
  (``state-machine.monitor``), and derives its own events from it: it joins when the parent reaches quorum, runs when
  the parent runs, shuts down when the parent shuts down. A parent waits for its children only in the state shutdown.
  So an instance starts from the root to the leaves, and ends from the leaves to the root. A lost parent is handled
  like a failed one.
* Every wait has a limit. Timers belong to a state, and are cancelled at its end. The states cleanup, shutdown and
  goodbye have time limits. A deadly signal aborts the program of the present phase, and skipped programs are not run
  later.

The exit code is that of the first program that failed (rc1, rc2, cleanup, rc3), or 1 if the broker itself failed.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker import races
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.message import Message
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR, LOG_INFO
from pytest_flux.reactor.clock import Timer

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.ports import Groups, Life
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.lifecycle.runat import Runat
    from pytest_flux.embedded.broker.overlay.overlay import Overlay
    from pytest_flux.reactor.reactor import Reactor

# The quorum of an instance: the brokers that must be online before it runs. Only rank 0 checks this.

_GROUP = "broker.online"
_QUIET = 5.0
"""While a large instance starts, the online ranks are logged at most every so many seconds."""

# As C's strtoul does, read the number at the beginning, and ignore the rest.
_NUMBER = r"\s*\+?0*([0-9]{1,19})(?![0-9])"


def hosts(attributes: Attributes, ranks: Iterable[int]) -> str:
    """The host names of ranks, as a hostlist."""
    return encode_hostlist(attributes.host_of(rank) for rank in sorted(ranks))


class Quorum:
    """Watches which ranks are online. ValueError if ``broker.quorum`` is not a number between 1 and the size."""

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        log: BrokerLog,
        groups: Groups,
        state: Callable[[], str],
        post: Callable[[str], None],
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._attributes = attributes
        self._log = log
        self._groups = groups
        self._state = state
        self._post = post
        self._online: set[int] = set()
        self._warned = False
        self._told = -_QUIET
        self.size = min(self._configured(), router.size)

    def _configured(self) -> int:
        size = self._router.apparent_size
        value = self._attributes.setdefault("broker.quorum", str(size)) or ""
        # Older versions of flux-core accepted a set of ranks. As flux-core does, convert the two common sets to the
        # number of their ranks.
        if value in ("0", f"0-{size - 1}"):
            quorum = 1 if value == "0" else size
            if self._router.rank == 0:
                self._log.write(LOG_ERR, f"warning: broker.quorum is now a size - assuming {quorum}")
            return quorum
        number = re.match(_NUMBER, value)
        if number is None or not 1 <= int(number[1]) <= size:
            raise ValueError("Error parsing broker.quorum attribute")
        return int(number[1])

    def gather(self) -> None:
        """Wait for the brokers, and log periodically which ones are missing."""
        self._groups.watch(_GROUP, self._changed)
        self._arm()

    def _changed(self, members: str) -> None:
        state = self._state()
        before, self._online = self._online, set(decode_idset(members))
        reached = len(self._online) >= self.size
        if state == "quorum":
            now = self._reactor.monotonic()
            if members and (reached or now - self._told > _QUIET):
                self._told = now
                self._log.write(LOG_INFO, f"online: {hosts(self._attributes, self._online)} (ranks {members})")
            if reached:
                self._reached()
        lost = before - self._online
        if lost and state in ("run", "cleanup"):
            self._log.write(LOG_ERR, f"dead to Flux: {hosts(self._attributes, lost)} (rank {encode_idset(lost)})")

    def _reached(self) -> None:
        self._post("quorum-full")
        if self._warned:
            self._log.write(LOG_ERR, "quorum reached")
            self._warned = False

    def _warn(self) -> None:
        if self._state() != "quorum":
            return
        missing = set(range(self._router.size)) - self._online
        self._log.write(
            LOG_ERR, f"quorum delayed: waiting for {hosts(self._attributes, missing)} (rank {encode_idset(missing)})"
        )
        self._warned = True
        self._arm()

    def _arm(self) -> None:
        # Use real time, because virtual time stands still until the instance runs.
        period = self._attributes.duration("broker.quorum-warn")
        if period > 0:
            self._reactor.call_later(period, self._warn)


# The states of a broker, and the events that lead from one to another (flux-core's state_machine.c).

STATES = (
    "load-builtins",
    "join",
    "config-sync",
    "init",
    "quorum",
    "run",
    "cleanup",
    "shutdown",
    "finalize",
    "goodbye",
    "unload-builtins",
    "exit",
)
"""The states, in the order of the numbers that `state-machine.monitor` sends, which are flux-core's."""

NUMBER = {name: number for number, name in enumerate(STATES)}

NEXT = {
    ("load-builtins", "builtins-success"): "join",
    ("load-builtins", "builtins-fail"): "unload-builtins",
    ("join", "parent-ready"): "config-sync",
    ("join", "parent-none"): "config-sync",
    ("join", "parent-fail"): "shutdown",
    ("config-sync", "sync-success"): "init",
    ("config-sync", "sync-none"): "init",
    ("config-sync", "sync-fail"): "shutdown",
    ("init", "rc1-success"): "quorum",
    ("init", "rc1-none"): "quorum",
    ("init", "rc1-ignorefail"): "quorum",
    ("init", "rc1-fail"): "shutdown",
    ("init", "panic"): "shutdown",
    ("quorum", "quorum-full"): "run",
    ("quorum", "quorum-fail"): "shutdown",
    ("quorum", "panic"): "shutdown",
    ("run", "rc2-success"): "cleanup",
    ("run", "rc2-fail"): "cleanup",
    ("run", "panic"): "shutdown",
    ("run", "shutdown"): "cleanup",
    ("run", "parent-fail"): "cleanup",
    ("run", "rc2-none"): "run",
    ("cleanup", "cleanup-success"): "shutdown",
    ("cleanup", "cleanup-none"): "shutdown",
    ("cleanup", "cleanup-fail"): "shutdown",
    ("shutdown", "children-complete"): "finalize",
    ("shutdown", "children-none"): "finalize",
    ("finalize", "rc3-success"): "goodbye",
    ("finalize", "rc3-none"): "goodbye",
    ("finalize", "rc3-fail"): "goodbye",
    ("goodbye", "goodbye"): "unload-builtins",
    ("unload-builtins", "builtins-done"): "exit",
    ("unload-builtins", "builtins-unload-fail"): "exit",
}
"""The next state for each state and event. Other events are ignored."""

# The events that a broker posts when its parent has entered a state. Each table is for one state of the broker.
_JOIN = {"quorum": "parent-ready", "run": "parent-ready"}
_QUORUM = {"init": "quorum-full", "run": "quorum-full"}
_RUN = {"shutdown": "shutdown"}
_WAIT_WHILE_PARENT_IN = {
    "join": frozenset(STATES[:4]),
    "quorum": frozenset(("load-builtins", "join", "config-sync", "quorum")),
    "run": frozenset(STATES[: NUMBER["shutdown"]]),
}
FAILURE = {"join": "parent-fail", "config-sync": "sync-fail", "quorum": "quorum-fail", "run": "parent-fail"}
"""For each state, the event that the loss of the parent causes."""

ABORTED = {**FAILURE, "init": "rc1-fail"}
"""For each state before "run", the event that a deadly signal causes if it finds no program to end."""


def follow_parent(state: str, parent: str) -> str | None:
    """The event that a broker in ``state`` derives from its parent's state; None if it has to wait."""
    if state not in _WAIT_WHILE_PARENT_IN or parent in _WAIT_WHILE_PARENT_IN[state]:
        return None
    ready = {"join": _JOIN, "quorum": _QUORUM, "run": _RUN}[state]
    return ready.get(parent, FAILURE[state])


_TIMES = (
    "broker.quorum-warn",
    "broker.cleanup-timeout",
    "broker.sd-stop-timeout",
    "broker.shutdown-warn",
    "broker.shutdown-timeout",
    "broker.unload-builtins-timeout",
)
_PHASES = {"init": "rc1", "run": "rc2", "cleanup": "cleanup", "finalize": "rc3"}
_GOODBYE_TIMEOUT = 60.0


class StateMachine:
    """Processes events, one by one, from the loop of the reactor.

    Raises ValueError, in Flux's words, if ``broker.quorum`` or a duration such as ``broker.cleanup-timeout`` is
    invalid.
    """

    def __init__(
        self,
        life: Life,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        log: BrokerLog,
        overlay: Overlay,
        runat: Runat,
        groups: Groups,
    ) -> None:
        self._life = life
        self._reactor = reactor
        self._clock = reactor.clock
        self._router = router
        self._attributes = attributes
        self._log = log
        self._overlay = overlay
        self._runat = runat
        self._groups = groups
        self.state = "load-builtins"
        self.since = self._clock.monotonic()
        self.exit_code = 0
        self.greeting = ""
        self.before_rc1: Callable[[Callable[[], None]], None] = lambda proceed: proceed()
        # Raises FluxError if a module that flux-core's rc1 loads would fail.
        self.check_modules: Callable[[], None] = lambda: None
        self.before_cleanup: Callable[[Callable[[], None]], None] = lambda proceed: proceed()
        self.is_online = False
        self._events: deque[str] = deque()
        self._parent_state: str | None = None
        self._parent_is_lost = False
        self._expedite = False
        self._timers: list[Timer] = []
        self._quorum = Quorum(reactor, router, attributes, log, groups, lambda: self.state, self.post)
        for name in _TIMES:
            try:
                attributes.duration(name)
            except ProtocolError:
                raise ValueError(f"Error parsing {name} attribute") from None

    @property
    def admits_children(self) -> bool:
        """Whether children may join: only until the broker begins to shut down."""
        return NUMBER[self.state] < NUMBER["cleanup"]

    # -- events

    def start(self) -> None:
        """Enter the first state."""
        self.since = self._clock.monotonic()
        self._life.load_builtins()

    def post(self, event: str) -> None:
        """Queue an event."""
        self._events.append(event)
        self._reactor.call_soon(self._process)

    def fail(self, event: str) -> None:
        """Queue an event, and make this broker's exit code 1."""
        self.exit_code = 1
        self.post(event)

    def lose_parent(self) -> None:
        """Shut down, whatever the present state is, because the parent is lost."""
        self._parent_is_lost = True
        self.fail(FAILURE.get(self.state, "parent-fail"))

    # -- the state of the parent, which a broker monitors to know when to join, run and shut down

    def follow_parent(self) -> None:
        """Monitor the state of the parent until it shuts down."""
        last = {"final": NUMBER["shutdown"]}
        self._router.rpc("state-machine.monitor", last, self._parent_changed, upstream=True, streaming=True)

    def _parent_changed(self, message: Message) -> None:
        if not message.errnum:
            self._parent_state = STATES[message.json()["state"]]
            self._check_parent()

    def _check_parent(self) -> None:
        """Post the event that follows from the parent's state and our own, if any."""
        event = None
        if self._parent_is_lost:
            event = FAILURE.get(self.state)
        elif self._parent_state is not None:
            event = follow_parent(self.state, self._parent_state)
        if event is not None:
            self.post(event)

    # -- states

    def _process(self) -> None:
        self._apply(self._events.popleft())

    def _apply(self, event: str) -> None:
        following = NEXT.get((self.state, event), self.state)
        if following == self.state:
            self._log.write(LOG_DEBUG, f"{event}: ignored in {self.state}")
            return
        # A virtual clock can be set back a little: see VirtualClock.follow.
        now = max(self._clock.monotonic(), self.since)
        self._log.write(LOG_INFO, f"{event}: {self.state}->{following} {format_duration(now - self.since)}")
        self.state, self.since = following, now
        while self._timers:
            self._timers.pop().cancel()
        if races.active is not None:
            # This comes first, so that a job that a race holds back is scheduled before the cleanup stops the queues.
            races.active.state_changed(following)
        getattr(self, "_enter_" + following.replace("-", "_"))()
        self._life.state_changed(following)

    def _after(self, delay: float, callback: Callable[[], None]) -> None:
        """Call ``callback`` after ``delay`` seconds, unless the state changes first. A negative delay means never."""
        if delay >= 0:
            self._timers.append(self._reactor.call_later(delay, callback))

    # -- actions

    def _enter_join(self) -> None:
        if self._router.rank == 0:
            self.post("parent-none")
        else:
            self._check_parent()

    def _enter_config_sync(self) -> None:
        if self._router.rank == 0:
            self.post("sync-none")
        else:
            self._life.follow_config(self.post)

    def _enter_init(self) -> None:
        self.is_online = True
        if self._attributes.get("parent-uri"):
            races.delay(races.steps.SERVICES, 0, self._run_rc1)
        else:
            self.before_rc1(self._run_rc1)

    def _run_rc1(self) -> None:
        if self.state != "init":
            return
        try:
            self.check_modules()
        except FluxError as error:
            self._log.write(LOG_ERR, str(error.strerror))
            self._rc1_done(1)
            return
        if not self._runat.start("rc1", self._rc1_done):
            self.post("rc1-none")

    def _rc1_done(self, code: int) -> None:
        if code == 0:
            self.post("rc1-success")
        elif "broker.recovery-mode" in self._attributes:
            self.post("rc1-ignorefail")
        else:
            self.exit_code = self._norestart() or code
            self.post("rc1-fail")

    def _norestart(self) -> int:
        """The exit code with which systemd does not restart the broker; 0 if none is configured."""
        value = self._attributes.get("broker.exit-norestart") or ""
        return int(value) if value.isdigit() else 0

    def _enter_quorum(self) -> None:
        self._groups.join("broker.online", self._joined)
        if self._router.rank > 0:
            self._check_parent()
        else:
            self._quorum.gather()

    def _joined(self, message: Message) -> None:
        if message.errnum:
            self.post("quorum-fail")

    def _enter_run(self) -> None:
        if self.greeting:
            print(self.greeting, end="", flush=True)
        if self._runat.start("rc2", self._rc2_done):
            return
        if self._router.rank > 0:
            self._check_parent()
        else:
            self.post("rc2-none")

    def _rc2_done(self, code: int) -> None:
        self.before_cleanup(lambda: self._finished("rc2", code))

    def _finished(self, phase: str, code: int) -> None:
        self.exit_code = self.exit_code or code
        self.post(f"{phase}-{'fail' if code else 'success'}")

    def _enter_cleanup(self) -> None:
        settle = self._life.settle
        if not self._runat.start("cleanup", lambda code: settle(lambda: self._finished("cleanup", code))):
            settle(lambda: self.post("cleanup-none"))
        elif self._expedite:
            timeout = self._attributes.duration("broker.cleanup-timeout")
            self._after(timeout, self._abort_cleanup)

    def _abort_cleanup(self) -> None:
        self._runat.abort("cleanup")

    def _enter_shutdown(self) -> None:
        self._after(self._attributes.duration("broker.shutdown-warn"), self._warn_shutdown)
        if self._router.rank == 0:
            self._after(self._attributes.duration("broker.shutdown-timeout"), self._shutdown_timeout)
        if self._overlay.is_childless:
            is_leaf = self._attributes.get("tbon.descendants", "0") == "0"
            self.post("children-none" if is_leaf else "children-complete")

    def check_children(self) -> None:
        """Called when a child has changed: continue the shutdown if no child subtree is online any more."""
        if self.state == "shutdown" and self._overlay.is_childless:
            self.post("children-complete")

    def _warn_shutdown(self) -> None:
        online = self._overlay.online
        names = f"{hosts(self._attributes, online)} (rank {encode_idset(online)})"
        self._log.write(LOG_ERR, f"shutdown delayed: waiting for {len(online)} peers: {names}")
        self._after(self._attributes.duration("broker.shutdown-warn"), self._warn_shutdown)

    def _shutdown_timeout(self) -> None:
        self._log.write(LOG_ERR, "shutdown timeout")
        self.post("children-complete")

    def _enter_finalize(self) -> None:
        if not self._runat.start("rc3", lambda code: self._finished("rc3", code)):
            self.post("rc3-none")

    def _enter_goodbye(self) -> None:
        self._after(_GOODBYE_TIMEOUT, self._goodbye_timeout)
        if self._router.rank > 0:
            self._overlay.part(lambda: self.post("goodbye"))

    def _goodbye_timeout(self) -> None:
        self._log.write(LOG_ERR, f"goodbye timeout after {_GOODBYE_TIMEOUT:.1f}s")
        self.post("goodbye")

    def _enter_unload_builtins(self) -> None:
        self._life.unload_builtins(lambda: self.post("builtins-done"))

    def _enter_exit(self) -> None:
        self._reactor.stop()

    # -- called by other parts

    def kill(self, signum: int) -> None:
        """Abort the work of the present state, because of a deadly signal."""
        self._expedite = True
        # Abort in a later round of the reactor, so that queued events can change the state first.
        self._reactor.call_soon(lambda: self._abort(signum))

    def _abort(self, signum: int) -> None:
        # rc1 may not have started yet (see before_rc1). Aborting it then would only skip its commands.
        is_before_rc1 = self.state == "init" and not self._runat.running()
        if self.state in _PHASES and not is_before_rc1 and self._runat.abort(_PHASES[self.state]):
            return
        if self.state == "run":
            self.before_cleanup(lambda: self._apply("shutdown"))
        elif self.state in ABORTED:
            # Apply the event immediately: if it were queued, other events could change the state first.
            self._apply(ABORTED[self.state])
        else:
            self._log.write(LOG_INFO, f"ignored signal {signum} in {self.state}")

    def shut_down(self) -> None:
        """Begin an orderly shutdown of the instance. ValueError, in Flux's words, if that is not possible."""
        if self.state != "run":
            raise ValueError(f"shutdown cannot be initiated in state {self.state}")
        if self._router.rank != 0:
            raise ValueError("shutdown may only be initiated on rank 0")
        self.exit_code = self._norestart() or self.exit_code
        if not self._runat.abort("rc2"):
            self.post("shutdown")
