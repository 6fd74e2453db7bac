"""Call a function with several arguments at the same time, each in a new Python process.

``concurrent.futures`` and ``multiprocessing`` do not fit. A fork copies the locks that other threads hold, which the
child never releases. ``spawn`` runs the user's script again unless it has a ``__main__`` guard, and leaves a resource
tracker running. Neither stops a busy worker when the caller is killed. So this module starts interpreters itself. The
function arrives on standard input, as a pickle, and the result leaves on standard output.

The caller keeps the standard input of each process open. When the caller ends, for whatever reason, the process reads
the end of the file there, and exits. So no process is left behind.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from multiprocessing.connection import wait
from typing import Any

from pytest_flux.system.optional_features import allowed_cpus
from pytest_flux.system.pipes import NoSigpipe

_PROGRAM = "import sys; sys.path[:] = sys.argv[1:]; from pytest_flux.embedded.traces.parallel import work; work()"
_UNFIT = (pickle.PicklingError, AttributeError, TypeError)
"""The errors that pickle raises for a function that another process cannot import."""


def call_each[Argument, Result](
    function: Callable[[Argument], Result], arguments: Sequence[Argument]
) -> dict[Argument, Result]:
    """Call the function with each argument. Return a dictionary that maps arguments to results.

    Raises the errors of the function, and ChildProcessError if a process was killed.

    If there is only one CPU, or if no process can be started, the function is called in this process, with one
    argument after the other. The same happens if other processes cannot import the function, because it is a lambda
    or is defined in the user's main program.
    """
    count = min(len(allowed_cpus()), len(arguments))
    task = _pickle(function) if count > 1 and sys.executable else None
    found = {} if task is None else _call_in_processes(task, arguments, count)
    return {argument: found[argument] if argument in found else function(argument) for argument in arguments}


def _pickle(function: Callable[..., object]) -> bytes | None:
    try:
        return pickle.dumps(function)
    except _UNFIT:
        return None


def _call_in_processes[Argument](function: bytes, arguments: Sequence[Argument], count: int) -> dict[Argument, Any]:
    """Run up to ``count`` processes at a time. Return the results of those that could begin."""
    remaining = list(reversed(arguments))
    running: dict[Any, tuple[Argument, subprocess.Popen[bytes]]] = {}
    found: dict[Argument, Any] = {}
    try:
        while remaining or running:
            while remaining and len(running) < count:
                argument = remaining.pop()
                process = _start()
                if process is None:
                    remaining.clear()
                    break
                running[process.stdout] = argument, process
                _send(process, function + pickle.dumps(argument))
            if not running:
                break
            for answers in wait(list(running)):
                argument, process = running[answers]
                answer = _receive(process)
                del running[answers]
                if isinstance(answer, Exception):
                    raise answer
                if answer is not None:
                    (found[argument],) = answer
    finally:
        for _, process in running.values():
            process.kill()
            process.wait()
            _close(process)
    return found


def _start() -> subprocess.Popen[bytes] | None:
    """Start a process; None if the system has no room for one."""
    command = [sys.executable, "-c", _PROGRAM, *sys.path]
    try:
        # Start the process in a new session, where Ctrl-C sends it no SIGINT: the caller decides how to react.
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
    except OSError:
        return None


def _send(process: subprocess.Popen[bytes], task: bytes) -> None:
    assert process.stdin is not None
    with NoSigpipe(), contextlib.suppress(BrokenPipeError):
        process.stdin.write(task)
        process.stdin.flush()


def _receive(process: subprocess.Popen[bytes]) -> Any:  # noqa: ANN401 - of the function
    """The answer of a process: its result in a 1-tuple, or an exception. None if the process could not begin."""
    assert process.stdout is not None
    try:
        answer = pickle.load(process.stdout)
    except EOFError, pickle.UnpicklingError:
        answer = None
    _close(process)
    if process.wait() < 0:
        return ChildProcessError(f"a process was killed by signal {-process.returncode}: is there enough memory?")
    return answer


def _close(process: subprocess.Popen[bytes]) -> None:
    for stream in (process.stdin, process.stdout):
        assert stream is not None
        with NoSigpipe(), contextlib.suppress(BrokenPipeError):
            stream.close()


def work() -> None:
    """The main function of a worker: read a function and its argument, call it, write the result."""
    answers = os.fdopen(os.dup(1), "wb")
    # Redirect what the function prints to standard error, because the caller reads standard output.
    os.dup2(2, 1)
    try:
        function, argument = pickle.load(sys.stdin.buffer), pickle.load(sys.stdin.buffer)
    except (ImportError, *_UNFIT):
        return
    # Only the thread that gets this lock exits. Coverage patches os._exit to save its data, and crashes if two do so.
    exiting = threading.Lock()
    threading.Thread(target=_end_with_caller, args=[exiting], daemon=True).start()
    try:
        answer: object = (function(argument),)
    except Exception as error:  # noqa: BLE001 - the caller raises it
        answer = error
    sys.stdout.flush()
    with answers:
        pickle.dump(answer, answers)
    with exiting:
        os._exit(0)


def _end_with_caller(exiting: threading.Lock) -> None:
    os.read(0, 1)
    with exiting:
        os._exit(1)
