"""Switch the test's process to the time of an instance, and back (see ``mover.py``).

time-machine moves the wall clocks of `time` and `datetime`, wherever they were imported. It leaves monotonic clocks
and waits alone, so the ``*_patches`` modules replace those. A replacement calls the original function unless the
current thread is followed. A wait that we do not replace takes real time (``arbiter.py``).
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, Any

from pytest_flux import _host
from pytest_flux.client import waiting
from pytest_flux.client.control_connection import connect
from pytest_flux.clock.driving.driver import Driver
from pytest_flux.clock.driving.link import Link
from pytest_flux.clock.driving.members import Members
from pytest_flux.clock.driving.mover import Mover
from pytest_flux.clock.following.current import active_follower, current, followers, here
from pytest_flux.clock.following.interruption import allow_interruption
from pytest_flux.clock.patching import joining, pool_tasks
from pytest_flux.clock.patching.date_patches import complete_time_machine
from pytest_flux.clock.patching.imported_names import replacing_imported
from pytest_flux.clock.patching.mocked_clocks import without_mocks
from pytest_flux.clock.patching.process_patches import keep_lead_of_times
from pytest_flux.clock.patching.replacements import Replacements
from pytest_flux.clock.patching.saved_clocks import find_holders, replace_saved
from pytest_flux.clock.patching.time_patches import replace_clocks, restore_clocks
from pytest_flux.environment import following
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux

movers: list[Mover] = []
"""The mover of the active driver, if there is one."""

_late: set[str] = set()
"""The URIs of the instances whose answers a fault delays."""


def driver_of(uri: str | None = None) -> Driver | None:
    """The driver of this process, if it moves the time of the instance at ``uri``, or of any instance."""
    follower = active_follower()
    return follower if isinstance(follower, Driver) and uri in (None, follower.link.uri) else None


def interrupt(error: BaseException) -> None:
    """Raise an error in the test, if it follows the time of an instance."""
    if (driver := driver_of()) is not None:
        driver.fail(error)


def expect_late_answers(uri: str, *, is_late: bool) -> None:
    """Record whether a fault delays the answers of the instance at ``uri``, whose time this process may use."""
    if is_late:
        _late.add(uri)
    else:
        _late.discard(uri)
    if (driver := driver_of(uri)) is not None:
        driver.expect_late_answers(is_late=is_late)


@contextmanager
def outlive() -> Iterator[None]:
    """Stop time during a with statement that ends the instance. Afterwards, time moves without the instance."""
    with ExitStack() as stack:
        if (driver := driver_of()) is not None:
            stack.enter_context(driver.link.outlive())
        yield


def is_followed(uri: str) -> bool:
    """Whether any thread of this process uses the time of the instance at ``uri``."""
    return driver_of(uri) is not None


def _instance_state(uri: str) -> object:
    driver = driver_of(uri)
    return None if driver is None else driver.instance_state()


def find_time_machine() -> Any:  # noqa: ANN401 - a module
    """Import time-machine. Raises ImportError, which says how to install it."""
    try:
        with nullcontext() if "time_machine" in sys.modules else without_mocks():
            import time_machine
    except ImportError:
        raise ImportError("clock.follow() needs time-machine: pip install 'pytest-flux[clock]'") from None
    return time_machine


@contextmanager
def leave() -> Iterator[None]:
    """Within a with statement, let this thread see and use real time, even if it follows the time of an instance."""
    if current() is None:
        yield
        return
    time_machine = find_time_machine()
    with waiting.real_time, time_machine.travel(time_machine.escape_hatch.time.time()):
        yield


@contextmanager
def follow_dates() -> Iterator[None]:
    """Let the wall clocks of this process show the time of its follower, whenever it has one."""
    time_machine = find_time_machine()

    def read_clock() -> int:
        follower = active_follower()
        return int(time_machine.escape_hatch.time.time_ns()) if follower is None else follower.now * 1000

    with time_machine.travel(0, tick=False) as traveller:
        # Other processes move the time, too, so it must be read rather than set.
        traveller.time_ns = read_clock
        # time-machine must find the originals when it starts and stops.
        restore = complete_time_machine()
        try:
            yield
        finally:
            restore()


@contextmanager
def follow(flux: Flux, now: int, timeout: float) -> Iterator[None]:
    """Let this thread, and the threads that it starts, wait in the time of an instance.

    ``now`` is the current time of the instance, in microseconds since the epoch. ``flux`` is a dedicated
    connection.
    """
    if driver_of() is not None:
        raise RuntimeError("clock.follow(): this process already follows the clock of another instance or thread")
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        raise RuntimeError("clock.follow() does not work after gevent has patched threading; use clock.advance()")
    joining.leave_clock()
    with ExitStack() as stack:
        driver = Driver(Link(flux, now))
        driver.expect_late_answers(is_late=flux.uri in _late)
        # A former member still has its patches.
        if not joining.has_joined():
            stack.enter_context(_replace_waits())
        of_pools = Replacements({pool_tasks.MODULE: driver.earlier_threads.pool_tasks.places})
        stack.callback(of_pools.undo)
        of_pools.apply()
        stack.callback(followers.clear)
        stack.callback(setattr, here, "followed", None)
        stack.callback(driver.close)
        movers[:] = [mover := Mover(driver, timeout)]
        stack.callback(movers.clear)
        mover.start()
        stack.callback(mover.stop)
        followers[:], here.followed = [driver], (driver, driver.leader)
        with waiting.real_time:
            driver.earlier_threads.adopt_executors()
        stack.enter_context(allow_interruption())
        yield


_GUESSED = (
    "the virtual time of a file had to be guessed, and may be too late: a program such as tar or unzip has cut its "
    "real time to whole seconds, and the clock has jumped in that second; for GNU tar, set TAR_OPTIONS=--format=posix"
)


@contextmanager
def invite_processes(driver: Driver, directory: str, timeout: float) -> Iterator[None]:
    """Inside :func:`follow`, let new processes join the clock at ``directory``."""

    def share_with(members: Members | None) -> None:
        movers[0].stop()
        driver.share_with(members)
        movers[0].start()

    with ExitStack() as stack:
        members = Members(directory)
        stack.callback(_dismiss, members, driver.link.uri, timeout)
        # Once the members have been dismissed, those in jobs forbid the instance to move.
        stack.callback(driver.finish_jumps)
        share_with(members)
        stack.callback(share_with, None)
        # A former member still has its patches.
        if not joining.has_joined():
            replacements = Replacements(*joining.SHARING_PLACES)
            stack.callback(keep_lead_of_times)
            stack.callback(replacements.undo)
            replacements.apply()
            stack.enter_context(replacing_imported(replacements))
        before = dict(os.environ)
        following.invite(os.environ, directory)
        _host.current().environ_changed(before, lambda: not os.path.isdir(directory))
        stack.callback(following.uninvite, os.environ)
        yield
        if os.path.exists(following.guessed_stamps(directory)):
            warnings.warn(_GUESSED, stacklevel=1)


def _dismiss(members: Members, uri: str, timeout: float) -> None:
    """Let the members return to real time, and tell the instance (``embedded/broker/clock/outliving.py``)."""
    # A fault may have ended or suspended the instance.
    with waiting.real_time, suppress(OSError), ExitStack() as stack:
        try:
            flux = stack.enter_context(connect(uri, timeout))
            has_jobs = flux.rpc("clock.dismiss", nodeid=0).get(timeout)["has_jobs"]
        finally:
            members.close()
        if has_jobs:
            flux.rpc("clock.off-clock", {"pids": members.remaining}, nodeid=0).get(timeout)


@contextmanager
def _replace_waits() -> Iterator[None]:
    replacements = Replacements(
        *joining.WAIT_PLACES,
        {waiting.__name__: lambda module: [(module, "instance_state", _instance_state)]},
    )
    holders: list[object] = []
    try:
        clocks = replace_clocks()
        holders = find_holders([each.__wrapped__ for each in clocks])
        replace_saved(holders, {id(each.__wrapped__): each for each in clocks})
        replacements.apply()
        with replacing_imported(replacements):
            yield
    finally:
        replacements.undo()
        replace_saved(holders, restore_clocks())
