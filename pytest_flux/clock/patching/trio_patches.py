"""Let trio's event loop use the time of an instance.

trio calls epoll or kqueue directly, so the clock would run no faster than real time while a task waits for a job.
It also keeps idle worker threads for ten real seconds, in a wait that we cannot see, and such a thread may be older
than the ``with`` block. So while we follow the clock, each piece of work gets a new thread.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.following.current import current
from pytest_flux.clock.patching.io_patches import wait_for_descriptors
from pytest_flux.system.unpatched import select

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places


def _io_manager_places(manager: Any, attribute: str) -> Iterator[Place]:  # noqa: ANN401
    original = manager.get_events

    def get_events_followed(self: Any, timeout: float) -> Any:  # noqa: ANN401
        if current() is None or timeout <= 0:
            return original(self, timeout)
        wait_for_descriptors({getattr(self, attribute).fileno(): select.POLLIN}, timeout)
        return original(self, 0)

    yield manager, "get_events", get_events_followed


def _thread_cache_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    original, capture = module.ThreadCache.start_thread_soon, module.outcome.capture

    def start_followed(
        self: object, work: Callable[[], object], deliver: Callable[[Any], object], name: str | None = None
    ) -> None:
        if current() is None:
            original(self, work, deliver, name)
        else:
            threading.Thread(target=lambda: deliver(capture(work)), name=name, daemon=True).start()

    yield module.ThreadCache, "start_thread_soon", start_followed


TRIO_PLACES: Places = {
    "trio._core._io_epoll": lambda module: _io_manager_places(module.EpollIOManager, "_epoll"),
    "trio._core._io_kqueue": lambda module: _io_manager_places(module.KqueueIOManager, "_kqueue"),
    "trio._core._thread_cache": _thread_cache_places,
}
