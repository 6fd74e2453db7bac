"""Group the processes of a stand-in into launches."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.instance.programs.call import Call
from pytest_flux.instance.programs.origin import Origin
from pytest_flux.instance.programs.outcome import Plan
from pytest_flux.instance.programs.stdin import Input
from pytest_flux.system.unpatched import _thread, os

if TYPE_CHECKING:
    from pytest_flux.instance.job import Job


class Launch:
    """A call, and what its tasks need to agree on. ``number`` counts launches from 0."""

    def __init__(self, call: Call, number: int, rank: int) -> None:
        self.call = call
        self.number = number
        self.lowest_rank = rank
        self.lock = _thread.allocate_lock()
        self.plan: Plan | None = None
        self._leader: int | None = None
        self._input: Input | None = None

    def offer_input(self, rank: int, stdin: Input) -> bool:
        """Make a task's input that of the call, unless a lower rank has come or a function has read another one."""
        if self._input is not None and (rank != self.lowest_rank or self._input.was_read):
            return False
        self._input, self.call._read_stdin = stdin, stdin.read
        return True

    def is_led_by(self, rank: int, special_ranks: Collection[int]) -> bool:
        """Whether ``rank`` prints the launch's output and writes its files. Hold ``lock``."""
        if self._leader is None:
            if rank == 0 or _is_command_of_job(self.call):
                # Rank 0 is sure to come. Choosing it makes --label-io and per-task files predictable.
                self._leader = 0
            elif rank not in special_ranks:
                self._leader = rank
        return rank == self._leader


class Launches:
    """The launches of one program, whose calls are appended to ``calls``. Not thread-safe."""

    def __init__(self, calls: list[Call], find_job: Callable[[int], Job]) -> None:
        self._calls = calls
        self._find_job = find_job
        self._launches: dict[object, Launch] = {}
        self._runs: Counter[object] = Counter()

    def join(self, argv: list[str], cwd: str, env: dict[str, str], origin: Origin) -> Launch:
        """Return the launch that a new process belongs to."""
        rank, key = origin.rank or 0, object()
        if origin.rank is not None:
            # If each task runs the program several times, the n-th runs of all tasks belong together.
            command = origin.jobs, tuple(argv), cwd
            self._runs[command, rank] += 1
            key = command, self._runs[command, rank]
        launch = self._launches.get(key)
        if launch is None:
            call = Call(argv, cwd, env, self._innermost_job(origin.jobs))
            launch = self._launches[key] = Launch(call, len(self._launches), rank)
            self._calls.append(call)
        elif rank < launch.lowest_rank:
            launch.lowest_rank, launch.call.env = rank, env
        return launch

    def _innermost_job(self, ids: tuple[int, ...]) -> Job | None:
        if not ids:
            return None
        job = self._find_job(ids[0])
        for jobid in ids[1:]:
            job = job._inner(jobid)
        return job


def _is_command_of_job(call: Call) -> bool:
    """Whether every task of the call's job runs the program, as opposed to a script that may run it."""
    with suppress(OSError):
        command = [] if call.job is None else call.job.command
        return bool(command) and [os.path.basename(command[0]), *command[1:]] == call.argv
    return False
