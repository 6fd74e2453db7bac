"""End the programs that a test or fixture has left running, and name each one in a finding.

Stopping or restoring an instance misses two kinds of processes: programs that were started beside it, with ``run()``,
``env`` or ``environ()``, and daemons whose job has finished in an instance that lives on.

We recognize programs by a variable in their environment (``docs/architecture/ownership.rst``), and leave these
running:

* Children of ``os.fork()``, programs without the instance's environment, the workers of ``multiprocessing``,
  ``concurrent.futures`` and joblib, and whatever any of these has started, while its parent lives.
* The programs of an instance that outlives this pytest process: an attached, shared or kept-alive one.
* A program that overwrites its environment to change its title, as setproctitle (without ``SPT_NOENV=1``) and Perl's
  ``$0`` do, unless pytest's own process has started it with ``subprocess`` or asyncio. It survives the death of
  pytest in any case, and a timeout of ``run()`` unless it is the process that ``run()`` has started.

With ``--flux-keep-programs``, programs are ended only if pytest itself is killed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from typing import IO, Any
from weakref import WeakKeyDictionary

from pytest_flux.environment import following
from pytest_flux.environment.ownership.of_instance import find_programs
from pytest_flux.environment.ownership.process import Process, end_all, identify
from pytest_flux.environment.ownership.rule import BESIDE, INSIDE, STARTED_BY, Owner
from pytest_flux.findings import Finding, report
from pytest_flux.instance import direct_children
from pytest_flux.protocol.job_request import counted
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, subprocess, time

# Seconds from SIGTERM to SIGKILL.
_GRACE = 2.0
_INTERVAL = 0.005
_HOW_TO_KEEP = (
    "if later tests need it, start it during the setup of a wider fixture, or pass --flux-keep-programs "
    "(flux_keep_programs in the ini file)"
)


class Mark:
    """The mark of the test or fixture ``name``. With ``keeps_programs``, it ends nothing outside instances."""

    def __init__(self, name: str, *, keeps_programs: bool) -> None:
        self.value = f"{os.getpid()}-{os.urandom(6).hex()}"
        self.owner = Owner([f"{STARTED_BY}={self.value}\0"])
        self._name = name
        self.keeps_programs = keeps_programs
        # A login node has thousands of processes, and reading all their environments would slow down every test.
        self._earlier = set(process_table.process_ids())
        self._readers: WeakKeyDictionary[IO[Any], Process] = WeakKeyDictionary()
        direct_children.watch(self.value, self)

    def note_child(self, child: subprocess.Popen[Any]) -> None:
        """Record a program that this process has just started with the mark."""
        self.owner.add_child(child.pid)
        if child.stdin is not None:
            self._readers[child.stdin] = identify(child.pid)

    def close_inputs(self) -> None:
        """Close our pipes to the programs, as our exit would, and give those a moment to finish their work."""
        found = self.find()
        readers = {pipe: process for pipe, process in self._readers.items() if process in found}
        deadline = time.monotonic() + _GRACE
        for pipe in readers:
            with suppress(OSError, ValueError):
                pipe.close()
        while any(map(Process.is_running, readers.values())) and time.monotonic() < deadline:
            time.sleep(_INTERVAL)

    def find(self) -> dict[Process, str]:
        """Return the processes that the teardown would end now, each with its place."""
        found = self.owner.find(self._earlier)
        return {process: place for process, place in found.items() if place == INSIDE or not self.keeps_programs}

    def end_processes(self) -> None:
        """End these processes, and wait for their exit."""
        end_and_report(self.find, left_running(f"at the teardown of {self._name}"), _GRACE)


def left_running(occasion: str) -> Finding:
    """The reason for ending a program that ``--flux-keep-programs`` would have kept."""
    return Finding("program-ended", f"was ended {occasion}", _HOW_TO_KEEP)


def kill_reason(occasion: str) -> Finding:
    """The reason for a kill that the test has asked for, with a timeout or a call."""
    return Finding("program-killed", f"was killed {occasion}")


def kill_programs(rundir: str) -> None:
    """Kill the programs beside an instance that is being killed, except those that a teardown will end."""
    reason = kill_reason("together with its instance")
    end_and_report(lambda: dict.fromkeys(find_programs([rundir], str(os.getpid())), BESIDE), reason)


def report_daemons(rundir: str) -> None:
    """Report the daemons of ``follow(processes=True)`` that an instance kills when it stops."""
    directory = following.directory_of(f"{rundir}/clock")
    if os.path.exists(following.job_list(directory)):
        from pytest_flux.clock.inspection.orphans import find_daemons

        report_programs(find_daemons(directory), kill_reason("together with its instance"))


def end_and_report(find: Callable[[], dict[Process, str]], reason: Finding, grace: float = 0.0) -> None:
    """End the processes that ``find`` returns, and report those outside instances, but not what they still fork."""
    if found := find():
        report_programs([process for process, place in found.items() if place == BESIDE], reason)
        end_all(find, grace)


def report_programs(processes: Collection[Process], reason: Finding) -> None:
    """Report ``reason`` for each tree among ``processes``. Call this first: a dead process has no command."""
    from pytest_flux.clock.inspection.descriptions import name_process

    ancestors = {each.pid: process_table.ancestors_of(each.pid) for each in processes if each.is_running()}
    for pid, own in ancestors.items():
        if own.isdisjoint(ancestors):
            count = sum(pid in above for above in ancestors.values())
            others = f" with {counted(count, 'descendant')}" if count else ""
            report(reason._replace(fact=f"{name_process(pid)}{others} {reason.fact}"))
