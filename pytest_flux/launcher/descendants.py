"""Find and end all processes of an instance, daemons included.

A process that daemonizes leaves its group, its session and its parent, but not the tree: when its parent dies, it
becomes the child of its nearest ancestor that is a *subreaper* (prctl(2), Linux).

Programs that a test runs outside of the instance are not its descendants. Their environment identifies them:
FLUX_START_URI names the instance to which they belong, FLUX_JOB_TMPDIR the instance whose job they are. Daemons on
systems without subreapers (macOS, gVisor) are found in the same way, unless they have changed their environment.
"""

from __future__ import annotations

from pytest_flux.system.unpatched import os, signal, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

# Import pytest_flux.system.process_table only in functions that look for processes: most instances end by themselves,
# and never need it.

_KILL_LIMIT = 5.0
_INTERVAL = 0.002
_JOB_ROUNDS = 5

# The beginning of the environment variables that mark the processes of an instance, and of its jobs. The path of the
# rundir follows.
_OF_INSTANCE = b"FLUX_START_URI=local://"
_OF_JOB = b"FLUX_JOB_TMPDIR="


def signal_descendants(signum: int) -> None:
    """Send a signal once to each of our descendants."""
    from pytest_flux.system.process_table import descendants

    signal_each(descendants(), signum)


def reap() -> bool:
    """Reap the children that have ended. Return whether other children are left."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return False
    return True


def end_descendants(grace: float) -> bool:
    """Send SIGTERM to all our descendants. Kill those that are left after ``grace`` seconds: see kill_descendants."""
    if not reap():
        return True
    signal_descendants(signal.SIGTERM)
    deadline = time.monotonic() + grace
    while time.monotonic() < deadline:
        if not reap():
            return True
        time.sleep(_INTERVAL)
    return kill_descendants()


def kill_descendants() -> bool:
    """Kill all our descendants, and any that they still fork. Return False if some still exist after a few seconds.

    We cannot kill processes of other users (set-uid programs), nor processes that hang in the kernel.
    """
    deadline = time.monotonic() + _KILL_LIMIT
    # If a shell of flux-core is just starting when its broker dies, it creates its job's directory in TMPDIR instead
    # of the rundir. That directory would be left behind.
    kill_job_shells()
    while time.monotonic() < deadline:
        # Repeat: a process may fork after we have listed it. The new process is orphaned, and becomes our child.
        signal_descendants(signal.SIGKILL)
        if not reap():
            return True
        time.sleep(_INTERVAL)
    return False


def kill_job_shells() -> None:
    """Kill the shells of all jobs, which ends these jobs even if a process still holds their output open."""
    from pytest_flux.system.process_table import descendants, name_of

    signal_each([pid for pid in descendants() if name_of(pid) == "flux-shell"], signal.SIGKILL)


def kill_marked(*rundirs: str) -> None:
    """Kill the processes whose environment names an instance in ``rundirs``, and any that they still fork."""
    _kill_until_gone(lambda: _marked(rundirs, _OF_INSTANCE, _OF_JOB))


def end_orphans(rundir: str, grace: float) -> None:
    """As :func:`end_descendants`, but for orphans whose parent is process 1, because we are not a subreaper."""
    from pytest_flux.system.process_table import parent_of

    def find() -> list[int]:
        return [pid for pid in _marked([rundir], _OF_INSTANCE, _OF_JOB) if parent_of(pid) == 1]

    signal_each(find(), signal.SIGTERM)
    deadline = time.monotonic() + grace
    while time.monotonic() < deadline:
        if not find():
            return
        time.sleep(_INTERVAL)
    _kill_until_gone(find)


def kill_jobs(rundir: str) -> None:
    """Kill the processes of the instance's jobs. They may fork in the meantime, so call this repeatedly."""
    for _ in range(_JOB_ROUNDS):
        if not signal_each(_marked([rundir], _OF_JOB), signal.SIGKILL):
            return


def _kill_until_gone(find: Callable[[], list[int]]) -> None:
    deadline = time.monotonic() + _KILL_LIMIT
    while signal_each(find(), signal.SIGKILL) and time.monotonic() < deadline:
        time.sleep(_INTERVAL)


def signal_each(processes: Sequence[int], signum: int) -> bool:
    """Send a signal to these processes. Return whether there were any."""
    for pid in processes:
        try:
            os.kill(pid, signum)
        except (ProcessLookupError, PermissionError):
            continue
    return bool(processes)


def _marked(rundirs: Sequence[str], *variables: bytes) -> list[int]:
    from pytest_flux.system.process_table import with_environment

    paths = [os.fsencode(rundir) for rundir in rundirs if os.path.isabs(rundir)]
    marks = [variable + path + b"/" for path in paths for variable in variables]
    return with_environment(marks) if marks else []
