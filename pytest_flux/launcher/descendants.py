"""Find and end all processes of an instance, daemons included.

A process that daemonizes leaves its group, its session and its parent, but not the tree: when its parent dies, it
becomes the child of its nearest ancestor that is a *subreaper* (prctl(2), Linux).

Programs that a test runs outside of the instance are not its descendants, and neither are daemons on systems without
subreapers (macOS, gVisor). ``environment/ownership/of_instance.py`` finds those.
"""

from __future__ import annotations

from collections.abc import Sequence

from pytest_flux.system.unpatched import os, signal, time

# The modules that look for processes are imported late: most instances end by themselves, and never need them.

_KILL_LIMIT = 5.0
_INTERVAL = 0.002
_JOB_ROUNDS = 5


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
    """Kill the processes of the instances in ``rundirs``, and any that they still fork."""
    from pytest_flux.environment.ownership.of_instance import find_processes
    from pytest_flux.environment.ownership.process import end_all

    end_all(lambda: find_processes(rundirs))


def end_orphans(rundir: str, grace: float) -> None:
    """As :func:`end_descendants`, but for orphans whose parent is process 1, because we are not a subreaper."""
    from pytest_flux.environment.ownership.of_instance import find_processes
    from pytest_flux.environment.ownership.process import end_all
    from pytest_flux.system.process_table import parent_of

    end_all(lambda: [process for process in find_processes([rundir]) if parent_of(process.pid) == 1], grace)


def kill_jobs(rundir: str) -> None:
    """Kill the processes of the instance's jobs. They may fork in the meantime, so call this repeatedly."""
    from pytest_flux.environment.ownership.of_instance import find_jobs
    from pytest_flux.environment.ownership.process import kill_each

    for _ in range(_JOB_ROUNDS):
        if not (found := find_jobs(rundir)):
            return
        kill_each(found)


def signal_each(processes: Sequence[int], signum: int) -> None:
    """Send a signal to these descendants of ours."""
    for pid in processes:
        try:
            os.kill(pid, signum)
        except ProcessLookupError, PermissionError:
            continue
