"""Replacements for waiting on descriptors, and for starting and waiting on child processes."""

from __future__ import annotations

import _posixsubprocess
import os
import selectors
import subprocess
from collections.abc import Callable, Collection, Iterator
from types import BuiltinFunctionType
from typing import Any

from pytest_flux.simtime.current import Builtin, Place, before_request, caller, current, followers
from pytest_flux.system import process_table, unpatched, waiting
from pytest_flux.system.unpatched import select

_REACTOR = "pytest_flux.embedded.bindings.reactor"


def io_places() -> Iterator[Place]:
    """Yield the attributes to replace."""
    for name in ("SelectSelector", "PollSelector", "EpollSelector", "DevpollSelector", "KqueueSelector"):
        selector = getattr(selectors, name, None)
        if selector is not None:
            yield selector, "select", _replace_select(selector.select)
    yield waiting, "wait_for_input", _wait_for_input
    yield waiting, "before_request", before_request
    yield waiting, "sleep", _sleep_between_attempts
    popen: Any = subprocess.Popen
    # A test may have replaced the class with a fake.
    if "_execute_child" in vars(popen):
        yield popen, "_execute_child", _announcing(popen._execute_child)
        yield popen, "_wait", _replace_wait(popen._wait)
        yield popen, "_communicate", _replace_communicate(popen._communicate)
    # Time must also move while the test waits for FluxInstance.run(), so let that use the class above.
    yield unpatched.subprocess, "run", subprocess.run
    for module, name in ((os, "system"), (os, "posix_spawn"), (os, "posix_spawnp"), (_posixsubprocess, "fork_exec")):
        original = getattr(module, name, None)
        if isinstance(original, BuiltinFunctionType):
            yield module, name, Builtin(original, _announcing(original))


def _replace_select(original: Callable[..., Any]) -> Callable[..., Any]:
    def select_followed(self: Any, timeout: float | None = None) -> Any:  # noqa: ANN401
        thread = current()
        if thread is None or (timeout is not None and timeout <= 0):
            return original(self, timeout)
        poll = select.poll()
        if hasattr(self, "fileno"):
            awaited = {self.fileno(): select.POLLIN}
        else:
            events = {key.fd: key.events for key in self.get_map().values()}
            awaited = {
                descriptor: (select.POLLIN if event & selectors.EVENT_READ else 0)
                | (select.POLLOUT if event & selectors.EVENT_WRITE else 0)
                for descriptor, event in events.items()
            }
        for descriptor, flags in awaited.items():
            poll.register(descriptor, flags)
        wait = None if timeout is None else timeout * 1000
        thread.follower.wait_for_input(thread, poll, wait, awaited, is_real=False)
        return original(self, 0)

    return select_followed


def _wait_for_input(
    poll: select.poll, timeout: float | None, descriptors: Collection[int], *, is_real: bool = False
) -> list[tuple[int, int]]:
    thread = current()
    if thread is None:
        return poll.poll(timeout)
    is_idle_poll = thread.is_executor and caller(1) == _REACTOR
    return thread.follower.wait_for_input(
        thread, poll, timeout, descriptors, is_real=is_real, is_idle_poll=is_idle_poll
    )


def _sleep_between_attempts(seconds: float) -> None:
    thread = current()
    if thread is None:
        unpatched.time.sleep(seconds)
    else:
        thread.follower.sleep(thread, seconds)


def note_program() -> None:
    """Record that this process is about to start a program, which may send requests to the instance."""
    before_request("")
    for follower in followers:
        follower.note_program()


def _announcing(start: Callable[..., Any]) -> Callable[..., Any]:
    def start_followed(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        note_program()
        return start(*arguments, **keywords)

    return start_followed


def _replace_communicate(original: Callable[..., Any]) -> Callable[..., Any]:
    def communicate_followed(self: Any, *arguments: Any) -> Any:  # noqa: ANN401
        thread = current()
        if thread is None:
            return original(self, *arguments)
        # The program may have been started before follow().
        thread.follower.note_program(self.pid)
        thread.follower.programs.read.add(self.pid)
        try:
            return original(self, *arguments)
        finally:
            thread.follower.programs.read.discard(self.pid)

    return communicate_followed


def _replace_wait(original: Callable[..., int]) -> Callable[..., int]:
    def wait_followed(self: Any, timeout: float | None) -> int:  # noqa: ANN401
        thread = current()
        if thread is None or self.pid in process_table.own_servers:
            return original(self, timeout)
        if self.poll() is None and (timeout is None or timeout > 0):
            thread.follower.note_program(self.pid)
            thread.follower.sleep(thread, timeout, lambda: self._internal_poll() is not None)
            if self.poll() is None and timeout is not None and not thread.follower.is_over:
                raise subprocess.TimeoutExpired(self.args, timeout)
        return original(self, timeout)

    return wait_followed
