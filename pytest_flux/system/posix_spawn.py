"""posix_spawn(3), or a fork if posix_spawn cannot do what is needed.

The child of posix_spawn borrows the parent's memory until it executes the program, which is several times faster than
a fork of a broker. But it cannot set limits or the directory, conda-forge's Python has no ``setsid``, and container
runtimes that are older than the C library may forbid the system call behind it. Callers must not have other threads
that a fork could harm, so never call this in pytest's process.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # `signal` converts each number to an enum, which is slow
import errno
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn

from pytest_flux.system.unpatched import fcntl, open, os, signal

Actions = Sequence[tuple[Any, ...]]

# After these errors, fork instead: the system or a sandbox may not allow posix_spawn. EPERM may also mean that the
# program itself is forbidden. Then the fork fails with EPERM, too.
_LACKING = (errno.ENOSYS, errno.EPERM)
_FAILED = 127


def posix_spawn(
    path: str,
    argv: list[str],
    environ: Mapping[str, str],
    actions: Actions = (),
    *,
    defaults: Sequence[int] = (),
    group: int | None = None,
    session: bool = False,
    limits: Sequence[tuple[int, int]] = (),
    cwd: str | None = None,
    instead: Callable[[], NoReturn] | None = None,
) -> int:
    """Start a program, with no signal blocked, and return its process id. Raises OSError if it cannot be executed.

    ``actions`` are the file actions of :func:`os.posix_spawn`. The signals ``defaults`` get their default actions.
    The program joins the process group ``group`` (a new one if it is 0), or leads a new ``session``. ``limits`` are
    pairs of a resource and its soft limit. A path without a slash is searched in PATH.

    With ``instead``, the child calls that function in place of the program. It must set the environment itself, and
    close the descriptors that it does not need: we wait until it has.
    """
    how: dict[str, Any] = {}
    if session:
        how["setsid"] = True
    elif group is not None:
        how["setpgroup"] = group
    if not limits and cwd is None and instead is None:
        try:
            start = os.posix_spawn if "/" in path else os.posix_spawnp
            return start(path, argv, environ, file_actions=actions, setsigmask=(), setsigdef=defaults, **how)
        except NotImplementedError:
            pass
        except OSError as error:
            if error.errno not in _LACKING:
                raise

    def execute() -> None:
        if session:
            os.setsid()
        elif group is not None:
            os.setpgid(0, group)
        for kind, descriptor, *arguments in actions:
            _act(kind, descriptor, *arguments)
        if cwd is not None:
            os.chdir(cwd)
        _limit(limits)
        _reset_signals(defaults)
        if instead is not None:
            instead()
        os.execvpe(path, argv, dict(environ))

    # The child reports a failure through a pipe. The pipe's descriptor must have a higher number than all descriptors
    # that the program needs.
    taken = (action[2 if action[0] == os.POSIX_SPAWN_DUP2 else 1] for action in actions)
    return _fork(path, execute, 1 + max(taken, default=2))


def _fork(path: str, execute: Callable[[], None], free: int) -> int:
    """Run ``execute`` in a child, which reports a failure through a descriptor whose number is at least ``free``."""
    reader, writer = os.pipe()
    # Block all signals, so that our handlers do not run in the child.
    before = _signal.pthread_sigmask(signal.SIG_BLOCK, ())
    try:
        _signal.pthread_sigmask(signal.SIG_BLOCK, _signal.valid_signals())
        pid = os.fork()
        if pid == 0:
            _become(execute, writer, free)
    except BaseException:
        os.close(reader)
        raise
    finally:
        os.close(writer)
        _signal.pthread_sigmask(signal.SIG_SETMASK, before)
    with open(reader, "rb") as pipe:
        failure = int(pipe.read() or b"0")
    if failure:
        os.waitpid(pid, 0)
        raise OSError(failure, os.strerror(failure), path)
    return pid


def _become(execute: Callable[[], None], report: int, free: int) -> NoReturn:
    failure = errno.EINVAL
    try:
        report = fcntl.fcntl(report, fcntl.F_DUPFD_CLOEXEC, free)
        execute()
    except OSError as error:
        failure = error.errno or failure
    except MemoryError:
        failure = errno.ENOMEM
    finally:
        os.write(report, b"%d" % failure)
        os._exit(_FAILED)


def _act(kind: int, descriptor: int, *arguments: Any) -> None:  # noqa: ANN401 - as os.posix_spawn takes them
    if kind == os.POSIX_SPAWN_CLOSE:
        os.close(descriptor)
        return
    if kind == os.POSIX_SPAWN_DUP2:
        os.dup2(descriptor, arguments[0])
        # If both descriptors are the same, Python's dup2 does nothing. So make the descriptor inheritable here.
        os.set_inheritable(arguments[0], True)
        return
    opened = os.open(*arguments)
    if opened == descriptor:
        os.set_inheritable(opened, True)
    else:
        os.dup2(opened, descriptor)
        os.close(opened)


def _limit(limits: Sequence[tuple[int, int]]) -> None:
    if limits:
        # pytest's process also imports this file, and there a project's resource.py may hide the standard module.
        import resource

        for kind, soft in limits:
            resource.setrlimit(kind, (soft, resource.getrlimit(kind)[1]))


def _reset_signals(defaults: Sequence[int]) -> None:
    """Remove our signal handlers, and unblock all signals."""
    signal.set_wakeup_fd(-1)
    for number in _signal.valid_signals():
        if number in defaults or callable(_signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)
    _signal.pthread_sigmask(signal.SIG_SETMASK, ())
