"""Replacements for waiting on descriptors, and for starting and waiting on child processes."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Collection, Iterator
from types import BuiltinFunctionType, FunctionType
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.clock import thresholds
from pytest_flux.clock.following.current import (
    Builtin,
    active_follower,
    before_effect,
    before_request,
    caller,
    current,
)
from pytest_flux.clock.patching.saved_environ import on_clock
from pytest_flux.system import pipes, process_table, unpatched
from pytest_flux.system.optional_features import open_pidfd
from pytest_flux.system.unpatched import os, select

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places

# Higher layers, which we recognize in the stack. tests/clock/logic/test_module_names.py checks the names.
_INSTANCE = "pytest_flux.instance.flux_instance"
_REACTOR = "pytest_flux.embedded.bindings.reactor"

_READ, _WRITE = 1, 2  # selectors.EVENT_READ and EVENT_WRITE

_ENV = 6
"""The position of ``env`` among the arguments of ``Popen._execute_child``."""


def _selector_places(selectors: Any) -> Iterator[Place]:  # noqa: ANN401
    for name in ("SelectSelector", "PollSelector", "EpollSelector", "DevpollSelector", "KqueueSelector"):
        selector = getattr(selectors, name, None)
        if selector is not None:
            yield selector, "select", _replace_select(selector.select)


def _client_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    yield module, "wait_for_input", _wait_for_input
    yield module, "before_request", before_request
    yield module, "sleep", _sleep_between_attempts


def _subprocess_places(subprocess: Any) -> Iterator[Place]:  # noqa: ANN401
    popen, private = subprocess.Popen, vars(unpatched).get("subprocess", subprocess)
    if private is not subprocess and "_execute_child" not in vars(popen):
        # The test has replaced the class with a fake. That of our private copy derives from the original.
        popen = private.Popen.__base__
    if "_execute_child" in vars(popen):
        yield popen, "_execute_child", _replace_execute(popen._execute_child)
        yield popen, "_wait", _replace_wait(popen._wait, subprocess.TimeoutExpired)
        yield popen, "_communicate", _replace_communicate(popen._communicate)
    if private is not subprocess:
        # Time must also move while the test waits for FluxInstance.run(), so let that use the class above. The
        # public run() would do so too, but the test may mock it, or the name `Popen`.
        run = FunctionType(private.run.__code__, {**vars(private), "Popen": popen})
        run.__kwdefaults__ = private.run.__kwdefaults__
        yield private, "run", run
        yield pipes, "start_program", popen


def _starting_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    for name in ("system", "posix_spawn", "posix_spawnp", "fork_exec"):
        original = getattr(module, name, None)
        if isinstance(original, BuiltinFunctionType):
            yield module, name, Builtin(original, _announcing(original))


def _forkserver_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    request = module.connect_to_new_process

    def request_followed(descriptors: Any) -> Any:  # noqa: ANN401
        # The server may be older than the block, and is then not watched yet.
        note_program()
        module.ensure_running()
        note_program(module._forkserver._forkserver_pid)
        return request(descriptors)

    yield module, "connect_to_new_process", request_followed


IO_PLACES: Places = {
    "selectors": _selector_places,
    waiting.__name__: _client_places,
    "subprocess": _subprocess_places,
    "os": _starting_places,
    "_posixsubprocess": _starting_places,
    "multiprocessing.forkserver": _forkserver_places,
}


def wait_for_descriptors(awaited: dict[int, int], seconds: float | None) -> None:
    """Wait in virtual time for descriptors, each with its poll() flags. The current thread must be followed."""
    poll = select.poll()
    for descriptor, flags in awaited.items():
        poll.register(descriptor, flags)
    _wait_for_input(poll, None if seconds is None else seconds * 1000, awaited)


def _longest_timeout(call: str) -> float:
    """poll() and epoll take milliseconds as a C int, but Python 3.15 uses ppoll() instead of poll()."""
    limited = ("epoll",) if sys.version_info >= (3, 15) else ("epoll", "poll")
    return (2**31 - 1) / 1000 if call.endswith(limited) else 2**63 / 1e9


def reject_overflow(seconds: float | None, call: str) -> None:
    """Raise OverflowError for a timeout that the real ``call``, such as "select" or "poll", rejects."""
    if seconds is None or seconds <= _longest_timeout(call):
        return
    from traceback import walk_stack

    # The timeout of FluxInstance.run() is the test's, and may well be a virtual year.
    modules = {frame.f_globals.get("__name__") for frame, _ in walk_stack(None)}
    if _INSTANCE not in modules:
        raise OverflowError("timeout is too large")


def _replace_select(original: Callable[..., Any]) -> Callable[..., Any]:
    def select_followed(self: Any, timeout: float | None = None) -> Any:  # noqa: ANN401
        if current() is None or (timeout is not None and timeout <= 0):
            return original(self, timeout)
        reject_overflow(timeout, type(self).__name__.lower().removesuffix("selector"))
        if hasattr(self, "fileno"):
            awaited = {self.fileno(): select.POLLIN}
        else:
            awaited = {
                key.fd: (select.POLLIN if key.events & _READ else 0) | (select.POLLOUT if key.events & _WRITE else 0)
                for key in self.get_map().values()
            }
        wait_for_descriptors(awaited, timeout)
        return original(self, 0)

    return select_followed


def _wait_for_input(
    poll: select.poll, timeout: float | None, descriptors: Collection[int], *, is_real: bool = False
) -> list[tuple[int, int]]:
    followed = current()
    if followed is None or (is_real and followed[0].is_foreign(descriptors)):
        return poll.poll(timeout)
    follower, thread = followed
    is_idle_poll = thread.is_executor and caller(1) == _REACTOR
    return follower.wait_for_input(thread, poll, timeout, descriptors, is_real=is_real, is_idle_poll=is_idle_poll)


def _sleep_between_attempts(seconds: float) -> None:
    followed = current()
    if followed is None:
        unpatched.time.sleep(seconds)
    else:
        followed[0].sleep(followed[1], seconds)


def note_program(pid: int = 0) -> None:
    """Record that this process is about to start a program, which may send requests to the instance."""
    before_effect()
    if (follower := active_follower()) is not None:
        follower.note_program(pid)
        follower.restamp_files()


def _announcing(start: Callable[..., Any]) -> Callable[..., Any]:
    def start_followed(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        note_program()
        return start(*arguments, **keywords)

    return start_followed


def _replace_execute(original: Callable[..., Any]) -> Callable[..., Any]:
    def execute_followed(self: Any, *arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        note_program()
        follower = active_follower()
        if follower is not None and follower.board is not None and len(arguments) > _ENV:
            given = os.environ if arguments[_ENV] is None else arguments[_ENV]
            if (environ := on_clock(given, follower.board.directory)) is not None:
                arguments = (*arguments[:_ENV], environ, *arguments[_ENV + 1 :])
            if not arguments[1] and follower.is_test and _is_guard(arguments[0]):
                _warn_of_guard(arguments[0][1])
                arguments = (arguments[0], unpatched.shutil.which("timeout", path=os.defpath), *arguments[2:])
        return original(self, *arguments, **keywords)

    return execute_followed


def _is_guard(argv: object) -> bool:
    """Whether a command is ``["timeout", "20", sys.executable, ...]``, with which a test guards against a hang."""
    if not isinstance(argv, (list, tuple)) or len(argv) < 3 or argv[0] != "timeout":
        return False
    is_short = str(argv[1]).isdecimal() and 0 < int(argv[1]) <= thresholds.LONGEST_GUARD
    return is_short and os.path.basename(str(argv[2])).startswith("python")


def _warn_of_guard(limit: str) -> None:
    text = (
        f"`timeout {limit} python` is taken for a guard against a hang, so its limit is in real time and the clock "
        f"may jump past it; write `timeout {limit}s` for virtual time, or /usr/bin/timeout for real time"
    )
    warnings.warn(text, stacklevel=4)


def _replace_communicate(original: Callable[..., Any]) -> Callable[..., Any]:
    def communicate_followed(self: Any, *arguments: Any) -> Any:  # noqa: ANN401
        followed = current()
        if followed is None:
            return original(self, *arguments)
        # The program may have been started before follow().
        followed[0].note_program(self.pid)
        followed[0].note_reading(self.pid, is_reading=True)
        try:
            return original(self, *arguments)
        finally:
            followed[0].note_reading(self.pid, is_reading=False)

    return communicate_followed


def _replace_wait(original: Callable[..., int], expired: Callable[..., Exception]) -> Callable[..., int]:
    def wait_followed(self: Any, timeout: float | None) -> int:  # noqa: ANN401
        followed = current()
        if followed is None or self.pid in process_table.own_servers:
            return original(self, timeout)
        if self.poll() is None and (timeout is None or timeout > 0):
            follower, thread = followed
            follower.note_program(self.pid)
            if not _wait_for_exit(self.pid, timeout):
                follower.sleep(thread, timeout, lambda: self._internal_poll() is not None)
            if timeout is not None and not follower.is_over and not _has_exited(self):
                raise expired(self.args, timeout)
        return original(self, timeout)

    return wait_followed


def _has_exited(process: Any) -> bool:  # noqa: ANN401
    # poll() returns None while another thread is reaping the process.
    return process.poll() is not None or (process_table.has_proc() and process_table.has_exited(process.pid))


def _wait_for_exit(pid: int, timeout: float | None) -> bool:
    """Wait for a child by its descriptor, which needs no polling. Return False if the OS has no such descriptors."""
    if (descriptor := open_pidfd(pid)) is None:
        return False
    try:
        wait_for_descriptors({descriptor: select.POLLIN}, timeout)
    finally:
        os.close(descriptor)
    return True
