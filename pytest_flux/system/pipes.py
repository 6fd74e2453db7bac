"""Write to pipes without SIGPIPE. For sockets, ``sockets.py`` does the same.

Python ignores that signal, but the ``main()`` of many tools restores its default action, and tests call that. From
then on, a write of ours to a reader that has exited would kill pytest without a message. The action belongs to the
user, and only the main thread could change it. So we block the signal in the writing thread, and discard it.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # neither tests nor the virtual clock patch these functions
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from pytest_flux.system.optional_features import has_timed_signal_waits
from pytest_flux.system.unpatched import _thread, os

if TYPE_CHECKING:
    from subprocess import CompletedProcess, Popen  # noqa: TID251 - only types

_SIGPIPE = (_signal.SIGPIPE,)


class NoSigpipe:
    """Within ``with NoSigpipe():``, this thread's writes to a closed pipe only raise BrokenPipeError.

    Start no program in the block: it would inherit the blocked signal.
    """

    def __enter__(self) -> None:
        self._was_blocked = _signal.SIGPIPE in _signal.pthread_sigmask(_signal.SIG_BLOCK, ())
        # A signal that is already pending is the user's.
        self._was_pending = self._was_blocked and _signal.SIGPIPE in _signal.sigpending()
        try:
            _signal.pthread_sigmask(_signal.SIG_BLOCK, _SIGPIPE)
        except BaseException:
            # The call has changed the mask, and then run the handler of another signal.
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        try:
            if not self._was_pending:
                _discard_sigpipe()
        finally:
            if not self._was_blocked:
                _signal.pthread_sigmask(_signal.SIG_UNBLOCK, _SIGPIPE)


def _discard_sigpipe() -> None:
    if has_timed_signal_waits():
        _signal.sigtimedwait(_SIGPIPE, 0)
    elif _signal.SIGPIPE in _signal.sigpending():
        _signal.sigwait(_SIGPIPE)


def write(descriptor: int, data: bytes) -> int:
    """Like ``os.write``."""
    with NoSigpipe():
        return os.write(descriptor, data)


def may_get_sigpipe() -> bool:
    """Whether a long series of writes in this thread needs ``NoSigpipe``.

    We avoid it if we can: a program that a signal handler or another greenlet starts would inherit the block.
    """
    from pytest_flux.system.process_table import read_file

    if not hasattr(_thread, "get_native_id") or _thread.get_native_id() != os.getpid():
        # The main thread may restore the default action at any moment.
        return True
    # Ask the kernel, because Python does not notice if C code changes the action.
    ignored = read_file("self", "status").partition(b"\nSigIgn:")[2].partition(b"\n")[0]
    return not int(ignored or b"0", 16) & 1 << (_signal.SIGPIPE - 1)


def start_program(argv: Sequence[str] | str, **options: Any) -> Popen[Any]:  # noqa: ANN401
    """Start a program as ``subprocess.run`` would. A process that follows a virtual clock replaces this function."""
    from pytest_flux.system.unpatched import subprocess

    return subprocess.Popen(argv, **options)


def request_pipes(options: dict[str, Any]) -> Any:  # noqa: ANN401 - text, bytes or None
    """Replace ``input`` and ``capture_output`` by the options for ``Popen``, and return the input."""
    from pytest_flux.system.unpatched import subprocess

    data = options.pop("input", None)
    if data is not None:
        if options.get("stdin") is not None:
            raise ValueError("stdin and input arguments may not both be used.")
        options["stdin"] = subprocess.PIPE
    if options.pop("capture_output", False):
        if options.get("stdout") is not None or options.get("stderr") is not None:
            raise ValueError("stdout and stderr arguments may not be used with capture_output.")
        options["stdout"] = options["stderr"] = subprocess.PIPE
    return data


def run(argv: Sequence[str] | str, **options: Any) -> CompletedProcess[Any]:  # noqa: ANN401
    """Like ``subprocess.run`` without ``check``, for a program that may exit before it has read its ``input``."""
    from pytest_flux.system.unpatched import subprocess

    if not options.get("input") or not may_get_sigpipe():
        return subprocess.run(argv, **options)
    data, timeout = request_pipes(options), options.pop("timeout", None)
    process = start_program(argv, **options)
    # Closing the pipe may write the rest of a buffer.
    with NoSigpipe(), process:
        try:
            stdout, stderr = process.communicate(data, timeout)
        except BaseException:
            process.kill()
            raise
    return subprocess.CompletedProcess(argv, process.returncode, stdout, stderr)
