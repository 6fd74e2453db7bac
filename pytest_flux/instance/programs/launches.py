"""Group the processes of a stand-in into launches."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client.own_requests import own_requests
from pytest_flux.environment.stand_ins.links import starts_stand_in
from pytest_flux.instance.programs.call import Call
from pytest_flux.instance.programs.origin import Origin
from pytest_flux.instance.programs.outcome import Outcome, Plan
from pytest_flux.instance.programs.stdin import Input
from pytest_flux.instance.programs.waits import OtherTasks
from pytest_flux.protocol.hidden_values import Environment
from pytest_flux.system.unpatched import _thread, os

if TYPE_CHECKING:
    from pytest_flux.instance.job import Job
    from pytest_flux.instance.programs.venues import Venue


class Launch:
    """A call, and what its tasks need to agree on.

    ``number`` counts launches from 0. ``size`` is the number of tasks in the job.
    """

    def __init__(self, call: Call, number: int, rank: int, size: int) -> None:
        self.size = size
        self.call = call
        self.number = number
        self.lowest_rank = rank
        self.lock = _thread.allocate_lock()
        self.plan: Plan | None = None
        self.early_plan = Plan(Outcome(), {})
        """The plan of the keywords alone, which applies while the function runs."""
        self.other_tasks = OtherTasks()
        self._leaders: dict[str, int] = {}
        self._input: Input | None = None
        self._is_being_killed: bool | None = None

    def offer_input(self, rank: int, stdin: Input) -> bool:
        """Make a task's input that of the call, unless a lower rank has come or a function has read another one."""
        if self._input is not None and (rank != self.lowest_rank or self._input.was_read):
            return False
        self._input, self.call._read_stdin = stdin, stdin.read
        return True

    def is_being_killed(self) -> bool:
        """Whether Flux was ending the job when this was first asked, so that a signal handler runs. Hold ``lock``."""
        if self._is_being_killed is None:
            self._is_being_killed = False
            with suppress(OSError), own_requests():
                self._is_being_killed = self.call.job is not None and self.call.job.state == "CLEANUP"
        return self._is_being_killed

    def outcome_of(self, rank: int) -> Outcome:
        """Return what a task does. Hold ``lock``."""
        plan = self.plan
        assert plan is not None
        # A task that exits early must not deliver the results of a job that is then killed.
        is_leader = self._leads("run", rank, plan.takes_common_time)
        return plan.of(rank, is_leader=is_leader)._replace(on_signal=self._reactions_of("reactions", plan, rank))

    def early_reactions_of(self, rank: int) -> Mapping[int, Outcome]:
        """Return the reactions of a task while the function runs. Only ``other_tasks`` may call this."""
        return self._reactions_of("early reactions", self.early_plan, rank)

    def _reactions_of(self, part: str, plan: Plan, rank: int) -> Mapping[int, Outcome]:
        if not plan.common.on_signal:
            return plan.reactions_of(rank, is_leader=False)
        is_suitable = plan.is_ordinary if any(map(plan.is_ordinary, range(self.size))) else plan.has_common_reactions
        return plan.reactions_of(rank, is_leader=self._leads(part, rank, is_suitable))

    def _leads(self, part: str, rank: int, is_suitable: Callable[[int], bool]) -> bool:
        """Whether a task is the one that prints and writes in this part of the launch."""
        if part not in self._leaders:
            lowest = next(filter(is_suitable, range(self.size)), 0)
            if rank == lowest or _is_command_of_job(self.call):
                # That rank is sure to come. Choosing it makes --label-io and per-task files predictable.
                self._leaders[part] = lowest
            elif is_suitable(rank):
                self._leaders[part] = rank
        return rank == self._leaders.get(part)


class Launches:
    """The launches of one program, whose calls are appended to ``calls``. Not thread-safe."""

    def __init__(self, calls: list[Call]) -> None:
        self._calls = calls
        self._launches: dict[object, Launch] = {}
        self._runs: Counter[object] = Counter()

    def includes(self, job: Job) -> bool:
        """Whether a job has launched the program, even if the test has cleared ``calls`` since."""
        return any(launch.call.job == job for launch in list(self._launches.values()))

    def join(self, argv: list[str], cwd: str, env: dict[str, str], venue: Venue, origin: Origin) -> Launch:
        """Return the launch that a new process belongs to."""
        rank, key = origin.rank or 0, object()
        if origin.rank is not None:
            # If each task runs the program several times, the n-th runs of all tasks belong together.
            command = venue, origin.jobs, origin.unknown_job, tuple(argv), cwd
            self._runs[command, rank] += 1
            key = command, self._runs[command, rank]
        launch = self._launches.get(key)
        if launch is None:
            call = Call(argv, cwd, Environment(env), venue.innermost_job(origin))
            size = 1 if origin.rank is None else _count_tasks(call, rank)
            launch = self._launches[key] = Launch(call, len(self._launches), rank, size)
            self._calls.append(call)
        elif rank < launch.lowest_rank:
            launch.lowest_rank, launch.call.env = rank, Environment(env)
        return launch


def _count_tasks(call: Call, rank: int) -> int:
    size = call.env.get("FLUX_JOB_SIZE", "")
    if size.isdecimal():
        return int(size)
    with suppress(OSError), own_requests():
        if call.job is not None:
            return call.job.tasks or rank + 1
    return rank + 1


def _is_command_of_job(call: Call) -> bool:
    """Whether every task of the call's job runs the program, as opposed to a script that may run it."""
    if call.job is None:
        return False
    with suppress(OSError), own_requests():
        command, cwd = call.job.command, call.job._directory or call.cwd
        name, *arguments = call.argv
        if not command or os.path.basename(command[0]) != os.path.basename(name) or command[1:] != arguments:
            return False
        if starts_stand_in(command[0], name, cwd):
            return True
        # The command is either a wrapper of the same name, or a path to the stand-in that only a sandbox has.
        is_file = "/" in command[0] and os.path.isfile(os.path.join(cwd, command[0]))
        return not is_file and os.path.realpath(cwd) == os.path.realpath(call.cwd)
    return False
