"""The *fork server*: a process that has imported launcher and embedded broker, and forks sessions.

The problem: a test needs its instance quickly, and an instance of four brokers is six processes. Starting a Python
interpreter for each, and importing a broker, takes longer than the boot of the instance.

We rejected three alternatives. Forking from pytest itself is fastest, but copies everything that tests have loaded:
locks of threads that do not exist in the child, descriptors, gigabytes of arrays. Starting `flux-start` for each
instance is safe and slow. `multiprocessing` has a fork server, but it imports far more modules, and its children
depend on it. So we have a small server: pytest sends a launch spec, an environment and descriptors over a socket
(`ForkServer.start`), and the server forks the front of a session (`_run`): the process that `flux-start` would be.

Invariants:

* The server has one thread. It is started on first use, once for each process that needs it.
* Running sessions do not need the server. If the server is killed, sessions continue. The next call then starts a new
  server, and tells it the run directories that the old one knew.
* The server ends when its socket is closed, so it never outlives the process that started it.
* A session ends when its lifeline is closed, a pipe that its user holds. There is one exception: a worker of
  pytest-xdist can name the controller as a guardian. When the guardian ends, the server kills all sessions.
* Programs that a test runs beside an instance may outlive the instance, but not pytest. If pytest is killed while the
  instance runs, the supervisor kills these programs. If pytest is killed later, the server kills them; but not if
  pytest has ended normally, because it has then told the server to end (`close`). While the control socket of the
  instance exists, the server leaves the programs to the supervisor. The supervisor first removes the socket, and then
  checks whether pytest is alive. So at least one of the two kills the programs.
* The server's imports are complete before the first fork, and `gc.freeze` keeps the collector from writing to their
  pages, so all brokers share them. A module that is imported later costs each broker its own copy.
* The server imports this package from the same place as the process that starts it, and everything else from the
  standard places first: the current directory of tests may have a module called ``json``.
* A session gets umask, limits and the like from the process that requests it (`surroundings`), not from the server.
* A forked child closes its copy of the socket (`_forget`). Otherwise the server would never see the end of the
  connection.
"""

from __future__ import annotations

import errno
import marshal
import sys
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NoReturn

from pytest_flux.environment.ownership.process import end_all
from pytest_flux.environment.user_debugger import through_shell
from pytest_flux.launcher import warm_python
from pytest_flux.launcher.descendants import kill_marked, signal_each
from pytest_flux.launcher.directories.rundir import Rundir, remove_leftovers
from pytest_flux.launcher.spec import PROCESS_LIMITS, LaunchError, LaunchSpec, validate
from pytest_flux.system import process_table
from pytest_flux.system.current_process import surroundings, take_surroundings
from pytest_flux.system.optional_features import name_process, wake_with_parent
from pytest_flux.system.sockets import receive_descriptors, send_descriptors, socket, socketpair
from pytest_flux.system.unpatched import os, select, signal, time

if TYPE_CHECKING:
    from pytest_flux.system.current_process import Surroundings

_LENGTH = 4
"""Number of bytes for a length, a process id or an error number in a message."""

_MAX_DESCRIPTORS = 3


class ForkServer:
    """The client of the fork server. Creating it starts the server, which does its imports in the background.

    Raises LaunchError if no further process can be started.
    """

    def __init__(self) -> None:
        from pytest_flux.system.unpatched import subprocess

        self._socket, theirs = socketpair()
        try:
            self._process = subprocess.Popen(
                through_shell(warm_python.command(__name__, "serve", theirs.fileno(), _guardian)),
                stdin=subprocess.DEVNULL,
                pass_fds=(theirs.fileno(),),
                env=warm_python.environ(),
                # Do not inherit our working directory: if it was removed, Python cannot import anything.
                # Sessions change to the user's directory.
                cwd="/",
                # Instances must not get the signals that a terminal sends to its foreground group.
                start_new_session=True,
            )
        except BaseException as error:
            self._socket.close()
            if isinstance(error, BlockingIOError):
                raise LaunchError(f"cannot fork a fork server: {error.strerror} {PROCESS_LIMITS}") from None
            raise
        finally:
            theirs.close()
        process_table.own_servers.add(self._process.pid)

    def start(self, spec: LaunchSpec, environ: Mapping[str, str], output: int, status: int, lifeline: int) -> int:
        """Start a session and return the process id of its front. ``lifeline`` may be -1. Raises LaunchError."""
        descriptors = [output, status]
        if lifeline >= 0:
            descriptors.append(lifeline)
        request = marshal.dumps((tuple(spec), dict(environ), surroundings()))
        try:
            send_descriptors(self._socket, len(request).to_bytes(_LENGTH, "big"), descriptors)
            self._socket.sendall(request)
            answer = _receive(self._socket, _LENGTH)
        except OSError as error:
            raise LaunchError(f"fork server: {error.strerror}") from None
        except BaseException:
            # Kill the server: its answer to this request may still arrive, and would be read as the answer to the
            # next request. Do not wait for an orderly end, because the server may be suspended, or busy with its
            # imports.
            self._process.kill()
            self._socket.close()
            self._process.wait()
            raise
        if len(answer) < _LENGTH:
            raise LaunchError("fork server: exited unexpectedly")
        pid = int.from_bytes(answer, "big", signed=True)
        if pid < 0:
            raise LaunchError(f"cannot fork the front of a session: {os.strerror(-pid)} {PROCESS_LIMITS}")
        return pid

    @property
    def is_running(self) -> bool:
        """Whether the server accepts requests."""
        return self._socket.fileno() >= 0 and self._process.poll() is None

    def remember(self, rundir: str | Rundir) -> None:
        """Tell the server what to clean up if this process is killed.

        For the path of a run directory, the server kills the programs that tests have started beside the instance.
        A Rundir is a directory without a supervisor, which the server removes.
        """
        self._send(marshal.dumps(rundir if isinstance(rundir, str) else tuple(rundir)))

    def close(self) -> None:
        """End the server, and wait until it has exited. Sessions and programs continue to run."""
        self._send(b"")
        self._socket.close()
        self._process.wait()

    def _send(self, request: bytes) -> None:
        try:
            self._socket.sendall(len(request).to_bytes(_LENGTH, "big") + request)
        except OSError:
            # The server may have been killed.
            return

    def forget(self) -> None:
        """Close our copy of the socket. Call this in a forked child of the process that started the server."""
        self._socket.close()
        self._process.returncode = 0


_servers: list[ForkServer] = []
_remembered: list[str | Rundir] = []
"""The run directories that a new server must know if the previous server was killed."""

_kept = False
_guardian = ""
# The lock is held from a request to its answer, because several threads may start instances.
_lock = threading.RLock()


def current() -> ForkServer:
    """The server of this process. If none is running, start one."""
    with _lock:
        if not _servers or not _servers[0].is_running:
            _close_server()
            # Block signals until the server is in the list. If a handler raised an exception before that, the process
            # id would be lost, and the server would never be reaped.
            before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
            try:
                signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
                _servers.append(ForkServer())
                for rundir in _remembered:
                    _servers[0].remember(rundir)
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, before)
        return _servers[0]


def start(spec: LaunchSpec, environ: Mapping[str, str], output: int, status: int, lifeline: int) -> int:
    """Make the server of this process start a session. As :meth:`ForkServer.start`, but safe in any thread."""
    with _lock:
        return current().start(spec, environ, output, status, lifeline)


def remember(rundir: str | Rundir) -> None:
    """Tell the server of this process about a run directory: see :meth:`ForkServer.remember`."""
    with _lock:
        _remembered.append(rundir)
        for server in _servers:
            server.remember(rundir)


def guard(path: str) -> None:
    """Also end sessions when the process that created the file ``path`` ends (see liveness_fifo.py)."""
    global _guardian  # noqa: PLW0603 - for the process, as the server is
    _guardian = path


def keep() -> None:
    """Keep the server until :func:`close` is called, even while there is no session."""
    global _kept  # noqa: PLW0603 - one for the process, as the server is
    _kept = True


def close_unless_kept() -> None:
    """End the server, because its last session was stopped; but not if :func:`keep` was called."""
    if not _kept:
        close()


def close() -> None:
    """End the server of this process, if there is one."""
    global _kept  # noqa: PLW0603 - as above
    _kept = False
    _close_server()
    _remembered.clear()


def _close_server() -> None:
    with _lock:
        while _servers:
            _servers.pop().close()


def _forget() -> None:
    global _lock  # noqa: PLW0603 - another thread of the parent may have held it
    _lock = threading.RLock()
    _remembered.clear()
    while _servers:
        _servers.pop().forget()


os.register_at_fork(after_in_child=_forget)


# -- in the server


def serve(descriptor: int, guardian: str) -> NoReturn:
    """Serve requests until the socket is closed. If the process behind ``guardian`` ends, kill all sessions."""
    name_process("flux-forkserver")
    connection = socket(fileno=descriptor)
    os.set_inheritable(descriptor, False)
    signal.signal(signal.SIGCHLD, _reap)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # Unblock the signals that current() blocked while it started this process.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    warm_python.preload()
    watch = _watch(descriptor, guardian)
    while True:
        if any(ready != descriptor for ready, _ in watch.poll()):
            _end_sessions()
            _clean_up()
            os._exit(0)
        try:
            header, descriptors = receive_descriptors(connection, _LENGTH, _MAX_DESCRIPTORS)
            request = _receive(connection, int.from_bytes(header, "big"))
        except OSError:
            header = request = b""
        if not request:
            if not header:
                # The connection has ended without a request to end the server. So the process that started the server
                # was killed.
                _clean_up()
            os._exit(0)
        if not descriptors:
            _record(marshal.loads(request))
            continue
        fields, *environment = marshal.loads(request)
        if LaunchSpec(*fields).clock:
            warm_python.preload_clock()
        # Block SIGCHLD: otherwise our handler could run in the child, and reap the children of the session.
        # SIGTERM stays blocked in the child. A request to stop may arrive before the front waits for signals, or when
        # the instance has just ended by itself. It must not kill the front, whose exit code would then be missing.
        signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGCHLD, signal.SIGTERM))
        try:
            pid = os.fork()
        except OSError as error:
            pid = -(error.errno or errno.EAGAIN)
        if pid == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            connection.close()
        elif pid > 0:
            # Record the front before it can be reaped, or its id would stay in the set and might be reused.
            _sessions.add(pid)
        signal.pthread_sigmask(signal.SIG_SETMASK, (signal.SIGTERM,) if pid == 0 else ())
        if pid == 0:
            _run(fields, *environment, *descriptors)
        for each in descriptors:
            os.close(each)
        try:
            connection.sendall(pid.to_bytes(_LENGTH, "big", signed=True))
        except OSError:
            os._exit(0)


_sessions: set[int] = set()
_rundirs: list[str] = []
_unsupervised: list[Rundir] = []


def _record(directory: str | tuple[Any, ...]) -> None:
    if isinstance(directory, str):
        _rundirs.append(directory)
    else:
        _unsupervised.append(Rundir(*directory))


def _watch(descriptor: int, guardian: str) -> select.poll:
    from pytest_flux.launcher import liveness_fifo

    watch = select.poll()
    watch.register(descriptor, select.POLLIN)
    if guardian:
        try:
            watch.register(liveness_fifo.watch(guardian), select.POLLIN)
        except FileNotFoundError, ProcessLookupError:
            os._exit(0)
    return watch


def _end_sessions() -> None:
    """Kill the fronts of all sessions, and the programs of tests. The supervisors then kill everything else."""
    from pytest_flux.environment.ownership.of_instance import find_programs

    signal_each(list(_sessions), signal.SIGKILL)
    end_all(lambda: find_programs(_rundirs, f"{os.getppid()}-"))


def _clean_up() -> None:
    """Kill the programs that tests have started beside an instance, if it has ended, and remove our directories."""
    kill_marked(*(rundir for rundir in _rundirs if not os.path.exists(f"{rundir}/start")))
    remove_leftovers(_unsupervised)


def _reap(signum: int, frame: object) -> None:
    try:
        while (pid := os.waitpid(-1, os.WNOHANG)[0]) != 0:
            _sessions.discard(pid)
    except ChildProcessError:
        return


def _run(
    fields: tuple[object, ...],
    environ: dict[str, str],
    around: Surroundings,
    output: int,
    status: int,
    lifeline: int | None = None,
) -> NoReturn:
    """Run as the front of a session. Write errors of the start, and the exit code, to ``status``."""
    code = 1
    try:
        os.setsid()
        # Let the system send SIGCONT to this process when the fork server dies. This process then resumes the
        # supervisor, which may be suspended (see session.py).
        wake_with_parent()
        signal.signal(signal.SIGINT, signal.default_int_handler)
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.close(output)
        os.environ.clear()
        os.environ.update(environ)
        time.tzset()
        take_surroundings(around)
        code = _run_session(LaunchSpec(*fields), lifeline, status)  # type: ignore[arg-type]
    except BaseException:  # noqa: BLE001 - the frames above are the server's
        import traceback

        traceback.print_exc()
        sys.stderr.flush()
    finally:
        try:
            os.write(status, b"exit %d\n" % code)
        finally:
            os._exit(code & 0xFF)


def _run_session(spec: LaunchSpec, lifeline: int | None, status: int) -> int:
    from pytest_flux.launcher.engine import find_engine
    from pytest_flux.launcher.session import run_session
    from pytest_flux.system.stderr import report

    try:
        validate(spec)
        engine = find_engine(spec.broker, os.environ)
        return run_session(spec, engine, lifeline=lifeline, status=status)
    except LaunchError as error:
        report(str(error))
        os.write(status, os.fsencode(f"problem {error}\n"))
        return 1


def _receive(connection: socket, size: int) -> bytes:
    """Receive ``size`` bytes; fewer if the stream ends."""
    data = b""
    while len(data) < size:
        chunk = connection.recv(size - len(data))
        if not chunk:
            break
        data += chunk
    return data
