"""Further replacements for ``follow(processes=True)``: the ways in which processes wait for and wake each other."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator
from types import BuiltinFunctionType
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.following.board import ELAPSED, Table
from pytest_flux.clock.following.current import Builtin, active_follower, before_effect, caller, current
from pytest_flux.clock.following.monotonic import ELAPSED_UNIT, continued
from pytest_flux.clock.following.packages import is_real
from pytest_flux.clock.patching.io_patches import reject_overflow, wait_for_descriptors
from pytest_flux.clock.patching.time_patches import rebind
from pytest_flux.system import optional_features
from pytest_flux.system.unpatched import select

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places


def _with_effect(original: Callable[..., Any]) -> Callable[..., Any]:
    def call_followed(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        # An event loop of asyncio wakes itself through a socket, which no other process notices.
        if current() is not None and sys._getframe(1).f_code.co_name != "_write_to_self":
            before_effect()
        return original(*arguments, **keywords)

    return call_followed


def _os_places(os: Any) -> Iterator[Place]:  # noqa: ANN401
    for name in ("kill", "killpg", "_exit"):
        yield os, name, Builtin(getattr(os, name), _with_effect(getattr(os, name)))
    if not isinstance(os.times, Builtin):
        yield os, "times", _replace_times(os.times)


def keep_lead_of_times() -> None:
    """Called after a block. As with the monotonic clocks, a value that code has seen must not go back."""
    original = sys.modules["os"].times
    if continued.elapsed_lead and isinstance(original, BuiltinFunctionType):
        rebind({id(original): _replace_times(original)})


def _replace_times(original: Callable[[], Any]) -> Builtin:
    def times() -> Any:  # noqa: ANN401
        result, followed = original(), current()
        if is_real(caller(2)):
            return result
        now = result[4] + continued.elapsed_lead
        if followed is not None and (board := followed[0].board) is not None:
            now = followed[0].monotonic.seconds(followed[0].now) + board.fields[ELAPSED] * ELAPSED_UNIT
            lead = math.ceil((now - result[4]) / ELAPSED_UNIT) * ELAPSED_UNIT
            continued.elapsed_lead = max(continued.elapsed_lead, lead)
        return type(result)((*result[:4], now))

    return Builtin(original, times)


def _socket_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    for name in ("connect", "connect_ex", "send", "sendall", "sendto", "sendmsg"):
        yield module.socket, name, _with_effect(getattr(module.socket, name))
    set_option = module.socket.setsockopt

    def set_option_followed(self: Any, level: int, option: int, /, *value: Any) -> None:  # noqa: ANN401
        set_option(self, level, option, *value)
        if level == module.SOL_SOCKET and option in (module.SO_RCVTIMEO, module.SO_SNDTIMEO) and any(value[0]):
            Table.has_socket_timeouts = True
            if (follower := active_follower()) is not None:
                follower.note_change()

    yield module.socket, "setsockopt", set_option_followed


def _is_wait(timeout: object) -> bool:
    """Whether the current thread is about to wait in virtual time. The original rejects invalid timeouts."""
    return (timeout is None or (isinstance(timeout, (int, float)) and timeout > 0)) and current() is not None


def _select_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    original, new_poll = module.select, module.poll

    def select_followed(readers: Any, writers: Any, others: Any, timeout: Any = None, /) -> Any:  # noqa: ANN401
        if not _is_wait(timeout) or is_real(caller(2)):
            return original(readers, writers, others, timeout)
        reject_overflow(timeout, "select")
        lists = list(readers), list(writers), list(others)
        if not any(original(*lists, 0)):
            awaited: dict[int, int] = {}
            for files, flag in zip(lists, (select.POLLIN, select.POLLOUT, select.POLLPRI), strict=True):
                for descriptor in map(_descriptor_of, files):
                    awaited[descriptor] = awaited.get(descriptor, 0) | flag
            wait_for_descriptors(awaited, timeout)
        return original(*lists, 0)

    yield module, "select", Builtin(original, select_followed)
    # Our own code, including the bindings, declares its waits itself.
    yield module, "poll", Builtin(new_poll, lambda: new_poll() if caller(2).startswith("pytest_flux") else _Poll())
    if hasattr(module, "epoll"):
        yield module, "epoll", _Epoll


def _descriptor_of(file: Any) -> int:  # noqa: ANN401
    return file if isinstance(file, int) else int(file.fileno())


class _Poll:
    """As ``select.poll``."""

    def __init__(self) -> None:
        self._poll = select.poll()
        self._awaited: dict[int, int] = {}

    def register(self, file: Any, flags: int = select.POLLIN | select.POLLPRI | select.POLLOUT) -> None:  # noqa: ANN401
        self._poll.register(file, flags)
        self._awaited[_descriptor_of(file)] = flags

    def modify(self, file: Any, flags: int) -> None:  # noqa: ANN401
        self._poll.modify(file, flags)
        self._awaited[_descriptor_of(file)] = flags

    def unregister(self, file: Any) -> None:  # noqa: ANN401
        self._poll.unregister(file)
        del self._awaited[_descriptor_of(file)]

    def poll(self, timeout: float | None = None) -> list[tuple[int, int]]:
        timeout = None if timeout is None or timeout < 0 else timeout
        if not _is_wait(timeout):
            return self._poll.poll(timeout)
        seconds = None if timeout is None else timeout / 1000
        reject_overflow(seconds, "poll")
        wait_for_descriptors(dict(self._awaited), seconds)
        return self._poll.poll(0)


class _Epoll:
    """As ``select.epoll``, on which trio is based. The original cannot be subclassed."""

    _original = optional_features.epoll

    def __init__(self, *arguments: Any, **keywords: Any) -> None:  # noqa: ANN401
        assert self._original is not None
        self._epoll = self._original(*arguments, **keywords)

    @classmethod
    def fromfd(cls, descriptor: int) -> Any:  # noqa: ANN401
        assert cls._original is not None
        return cls._original.fromfd(descriptor)

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401
        return getattr(self._epoll, name)

    def __enter__(self) -> Any:  # noqa: ANN401
        return self

    def __exit__(self, *_: object) -> None:
        self._epoll.close()

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> Any:  # noqa: ANN401
        timeout = None if timeout is None or timeout < 0 else timeout
        if not _is_wait(timeout):
            return self._epoll.poll(timeout, maxevents)
        reject_overflow(timeout, "epoll")
        wait_for_descriptors({self._epoll.fileno(): select.POLLIN}, timeout)
        return self._epoll.poll(0, maxevents)


def _semaphore_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    """The locks, events and queues of multiprocessing are based on semaphores."""

    def make_methods(self: Any) -> None:  # noqa: ANN401
        self.acquire, self.release = _replace_acquire(self._semlock), _with_effect(self._semlock.release)

    yield module.SemLock, "_make_methods", make_methods
    yield module.SemLock, "__exit__", _with_effect(module.SemLock.__exit__)


def _replace_acquire(semaphore: Any) -> Callable[..., bool]:  # noqa: ANN401
    def acquire(block: bool = True, timeout: float | None = None) -> bool:
        followed = current()
        if followed is None or not block or timeout is None or timeout <= 0:
            return bool(semaphore.acquire(block, timeout))
        follower, thread = followed
        deadline = follower.after(timeout)
        while not semaphore.acquire(False):
            left = (deadline - follower.now) / 1e6
            if left <= 0 or follower.is_over:
                return left > 0 and bool(semaphore.acquire(True, left))
            follower.sleep(thread, left, lambda: not semaphore._is_zero())
        return True

    return acquire


PROCESS_PLACES: Places = {
    "os": _os_places,
    "socket": _socket_places,
    "select": _select_places,
    "multiprocessing.synchronize": _semaphore_places,
    # The default back end of joblib has a copy of that module.
    "loky.backend.synchronize": _semaphore_places,
    "joblib.externals.loky.backend.synchronize": _semaphore_places,
}
