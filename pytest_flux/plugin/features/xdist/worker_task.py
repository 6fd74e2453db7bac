"""A task of ``pytest --flux-workers``: it connects to the pytest that submitted the job, and runs workers for it.

For a worker on the same host, execnet starts ``python -u -c ...`` with pipes. We start the same command, but with a
connection instead of the pipes. The worker needs a parent, this process, for three reasons:

* After a crash, pytest needs another worker. The job cannot start another task, and another job would have to wait
  for the resources that this job still has. So this process connects again, and starts the next worker.
* Only the parent of a worker knows how it ended. We write that to standard error, which is the output of the job.
* If pytest is killed, or cancels the job, a worker that hangs must end.
"""

from __future__ import annotations

import contextlib
import socket
import sys

from pytest_flux.environment import enclosing_job
from pytest_flux.launcher.system_sockets import find_system_sockets
from pytest_flux.plugin.features.xdist.transport import ENVIRONMENT, clean_up, dial
from pytest_flux.sandbox import SandboxError, system_instance
from pytest_flux.system.optional_features import HUNG_UP
from pytest_flux.system.unpatched import os, select, signal, subprocess

_DIAL_LIMIT = 60.0
# Kill a worker that is still running this many seconds after pytest has disconnected. execnet interrupts the test
# after 5 s, and gives up after 10 more.
_END_LIMIT = 20.0
# Kill a worker that is still running this many seconds after SIGTERM. Flux sends us SIGKILL soon after SIGTERM.
_TERM_LIMIT = 2.0
# After the end of a worker, wait this many seconds for pytest to close the connection. If it does, the end was
# intended.
_FAREWELL = 1.0
# Start Python as execnet does, but import execnet's modules in advance: pytest contacts workers one after the other,
# and would wait for the imports of each. An empty line instead of a program means that pytest does not need the
# worker.
_PROGRAM = "import sys, execnet.gateway_base\nprogram = sys.stdin.readline()\nif program: exec(eval(program))"
_PYTHON = [sys.executable, "-u", "-c", _PROGRAM]


class _Terminated(Exception):
    """Our job was cancelled."""


class _Signals:
    """A descriptor that is readable when a child has ended, or when SIGTERM has arrived."""

    def __init__(self) -> None:
        self._read, write = os.pipe()
        os.set_blocking(write, False)
        signal.set_wakeup_fd(write, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.signal(signal.SIGTERM, lambda *_: None)

    def fileno(self) -> int:
        return self._read

    def check(self) -> None:
        """Read the signals that have arrived. Raises _Terminated after SIGTERM."""
        if signal.SIGTERM in os.read(self._read, 4096):
            raise _Terminated


def _is_readable(connection: socket.socket, events: int, timeout: float | None, signals: _Signals) -> bool:
    """Wait for an event of the connection, or for a signal. Return whether there was an event.

    Raises _Terminated after SIGTERM.
    """
    poll = select.poll()
    poll.register(connection, events)
    poll.register(signals, select.POLLIN)
    ready = dict(poll.poll(None if timeout is None else timeout * 1000))
    if signals.fileno() in ready:
        signals.check()
    return connection.fileno() in ready


def _serve(connection: socket.socket, signals: _Signals) -> bool:
    """Run one worker. Return whether pytest may need another one."""
    worker = subprocess.Popen(_PYTHON, stdin=connection.fileno(), stdout=connection.fileno())
    try:
        while worker.poll() is None:
            if _is_readable(connection, HUNG_UP, None, signals):
                _end(worker, _END_LIMIT)
                # An interrupted worker leaves the programs of its test. We survive this, because we have a handler.
                os.killpg(0, signal.SIGTERM)
                return False
        is_wanted = not _is_readable(connection, HUNG_UP, _FAREWELL, signals)
    except _Terminated:
        worker.terminate()
        _end(worker, _TERM_LIMIT)
        raise
    if is_wanted or worker.returncode:
        _report(worker)
    return is_wanted


def _end(worker: subprocess.Popen[bytes], limit: float) -> None:
    """Wait until a worker has ended. If it takes too long, kill our whole process group, which includes us."""
    try:
        worker.wait(limit)
    except subprocess.TimeoutExpired:
        os.killpg(0, signal.SIGKILL)


def _report(worker: subprocess.Popen[bytes]) -> None:
    code = worker.returncode
    how = f"was killed by signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exited with code {code}"
    # Begin a new line: the worker's last one may be incomplete.
    os.write(2, f"\npytest-flux: the worker (pid {worker.pid}) {how}\n".encode())


def _hide_system_instance() -> bool:
    """Do this for the workers, which cannot do it themselves, because they have threads. Return the success."""
    sockets = find_system_sockets(os.environ) if os.environ.get(system_instance.ISOLATE_BY) == "namespace" else []
    try:
        if sockets:
            system_instance.cover(sockets)
    except SandboxError as error:
        sys.stderr.write(f"pytest-flux: {socket.gethostname()}: {error}\n")
        return False
    return True


def main() -> int:
    """Run workers, one after the other, until pytest disconnects."""
    if os.getpgrp() != os.getpid():
        os.setpgid(0, 0)
    address = os.environ.pop(ENVIRONMENT, None)
    if address is None:
        sys.stderr.write(
            f"pytest-flux: {ENVIRONMENT} is not set: this program must be started by pytest --flux-workers\n"
        )
        return 1
    if not _hide_system_instance():
        return 1
    about = {"task": int(os.environ["FLUX_TASK_RANK"]), "host": socket.gethostname()}
    # Tests must not see the job of the workers.
    for name in enclosing_job.of_task(os.environ):
        del os.environ[name]
    try:
        return _serve_all(address, about)
    except _Terminated:
        return 128 + signal.SIGTERM
    finally:
        clean_up(address)


def _serve_all(address: str, about: dict[str, object]) -> int:
    """Run workers until pytest needs no more. Return the exit code. Raises _Terminated."""
    signals = _Signals()
    is_first = True
    while True:
        try:
            connection = dial(address, about, _DIAL_LIMIT)
        except OSError as error:
            if not is_first:
                # Nobody listens any more, because the test run is over.
                return 0
            sys.stderr.write(f"pytest-flux: {about['host']}: {error}\n")
            return 1
        is_first = False
        with contextlib.closing(connection):
            if not _serve(connection, signals):
                return 0
