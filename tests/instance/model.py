"""Random sequences of public calls on one instance, and a model of what the manual promises after each.

The sequence keeps every handle that it has been given, and checks them all after every step. A handle whose run has
ended may refuse, but it never gives a wrong answer, and never acts on something else.
"""

import asyncio
import contextlib
import os
import random
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import pytest

import pytest_flux
from pytest_flux.faults import Broken, drain

STEPS = 16
REFUSALS = (pytest_flux.PytestFluxError, OSError)
# Embedded brokers repeat their job ids if their clock starts at the same time.
MANUAL_CLOCK = {"clock": "manual", "attrs": {"clock.start": "1893456000"}}


@dataclass(eq=False)
class KnownJob:
    handle: pytest_flux.Job
    name: str
    stand_in: KnownProgram | None
    status: str = "SCHED"
    is_purged: bool = False
    is_lost: bool = False


@dataclass(eq=False)
class KnownProgram:
    handle: pytest_flux.Program
    path: str
    launches: int = 0


@dataclass
class Run:
    """What each start begins anew."""

    jobs: list = field(default_factory=list)
    rejections: int = 0
    killed: set = field(default_factory=set)


class Sequence:
    def __init__(self, seed, factory, directory, engine):
        self.random = random.Random(seed)
        self.is_embedded = engine == "embedded"
        self.statedir = directory / "state" if self.random.random() < 0.6 else None
        self.has_clock = self.is_embedded and self.random.random() < 0.5
        self.size = self.random.choice([1, 3]) if self.is_embedded else 1
        settings = MANUAL_CLOCK if self.has_clock else {}
        self.outer_uri = os.environ.get("FLUX_URI")
        self.flux = factory(self.size, broker=engine, statedir=self.statedir, exit_mode="leader", cores=1, **settings)
        self.precious = directory / "precious"
        self.precious.touch()
        self.run = Run()
        self.jobs, self.programs, self.stores = [], [], []
        self.brokers = list(self.flux.brokers)
        self.blocks = []
        self.is_entered = True
        self.faults = self.flux.faults
        self.fault_events = 0
        self.has_fault = self.is_drained = self.has_condition = False
        self.condition_holds = True
        self.trace = [f"size={self.size} statedir={bool(self.statedir)} clock={self.has_clock}"]

    def play(self):
        try:
            for _ in range(STEPS):
                self.take(self.random.choice(self.possible_steps()))
            self.finish()
        except BaseException:
            print("\n".join(self.trace))
            raise
        finally:
            while self.blocks:
                self.leave_environ()

    def take(self, step):
        self.trace.append(step.__name__)
        step()
        self.check()

    def possible_steps(self):
        if self.run is None:
            steps = [self.start, self.start, self.use_with, self.stop, self.cancel, self.leave_environ]
            return [*steps, self.lose_state] if self.statedir else steps
        steps = [self.stop, self.stop, self.use_with, self.shut_down_and_start, *self.steps_of_a_run()]
        # A kill may lose any part of the saved state.
        return steps if self.statedir else [*steps, self.kill, self.crash_and_start]

    def steps_of_a_run(self):
        steps = [self.start, self.submit, self.submit, self.submit_and_run, self.release, self.cancel, self.purge]
        steps += [self.add_stand_in, self.keep_kvs, self.add_condition, self.end_faults]
        steps += [
            self.enter_environ,
            self.enter_environ,
            self.leave_environ,
            self.with_client,
            self.with_async_client,
        ]
        if self.is_embedded:
            steps.append(self.reject)
        if self.size > 1:
            steps += [self.add_fault, self.kill_broker, self.kill_in_threads, self.restart_broker, self.reboot_broker]
        return steps

    # -- starts and stops

    def start(self):
        self.flux.start()
        self.note_start()

    def stop(self):
        self.prepare_stop()
        self.flux.stop()
        self.note_stop()

    def kill(self):
        self.flux.kill()
        self.note_stop()

    def shut_down_and_start(self):
        self.prepare_stop()
        self.flux.run(["flux", "shutdown", *self.random.choice([[], ["--background"]])], check=True)
        self.note_stop()
        self.start()

    def crash_and_start(self):
        self.flux.kill(rank=0)
        self.note_stop()
        self.start()

    def use_with(self):
        with self.flux:
            self.note_start()
            self.check()
            self.take(self.random.choice(self.steps_of_a_run()))
            self.prepare_stop()
        # Unlike stop(), the end of the block undoes the fault.
        self.is_drained = False
        self.note_stop()
        self.is_entered = self.is_entered and bool(self.blocks)

    def prepare_stop(self):
        if self.run is not None and self.statedir and not self.is_embedded:
            # Outside a system instance, flux-core cancels pending jobs when it stops.
            for job in self.pending_jobs():
                job.handle.cancel()
                job.status = "CANCELED"

    def note_start(self):
        self.run = self.run or Run()
        self.is_entered |= not self.blocks
        if self.has_fault and not self.is_drained:
            self.fault_events += 1
            self.has_fault = False

    def note_stop(self):
        self.run = None
        if self.statedir is None:
            self.note_loss()

    def lose_state(self):
        shutil.rmtree(self.statedir, ignore_errors=True)
        self.statedir.mkdir()
        self.note_loss()

    def note_loss(self):
        self.is_drained = False
        for job in self.jobs:
            job.is_lost = True

    # -- jobs

    def pending_jobs(self):
        return [job for job in self.jobs if job.status == "SCHED" and not job.is_lost]

    def submit(self):
        name, stand_in = f"job{len(self.jobs)}", self.programs[-1] if self.programs else None
        handle = self.flux.submit(["rm", self.precious] if stand_in else ["true"], name=name, urgency=0)
        handle.wait("SCHED")
        self.jobs.append(KnownJob(handle, name, stand_in))
        self.run.jobs.append(self.jobs[-1])

    def submit_and_run(self):
        self.submit()
        self.run_job(self.jobs[-1])

    def release(self):
        if pending := self.pending_jobs():
            self.run_job(self.random.choice(pending))

    def run_job(self, job):
        self.flux.client.jobs.urgency(job.handle.id, 16)
        if self.has_clock:
            self.flux.clock.run_until(lambda: job.handle.state == "INACTIVE")
        job.handle.check()
        job.status = "COMPLETED"
        if job.stand_in is not None:
            job.stand_in.launches += 1
            assert job.stand_in.handle.calls[-1].job == job.handle

    def cancel(self):
        if not self.jobs:
            return
        job = self.random.choice(self.jobs)
        if self.run is not None and job in self.pending_jobs():
            job.handle.cancel()
            job.status = "CANCELED"
        else:
            with pytest.raises(REFUSALS):
                job.handle.cancel()

    def reject(self):
        assert self.flux.run(["flux", "submit", "--queue=nosuch", "true"]).returncode == 1
        self.run.rejections += 1

    def purge(self):
        finished = [job for job in self.jobs if job.status != "SCHED" and not (job.is_lost or job.is_purged)]
        if finished:
            job = self.random.choice(finished)
            self.flux.run(["flux", "job", "purge", "--force", str(job.handle)], check=True)
            job.is_purged = True

    # -- everything else

    def enter_environ(self):
        self.blocks.append(contextlib.ExitStack())
        self.blocks[-1].enter_context(self.flux.environ())

    def leave_environ(self):
        if self.blocks:
            self.blocks.pop(self.random.randrange(len(self.blocks))).close()

    def with_client(self):
        with self.flux.client as client:
            assert client.size == self.size

    def with_async_client(self):
        async def use(flux):
            async with await flux.client() as client:
                await client.rpc("attr.list")
            assert await flux.getattr("size") == str(self.size)

        with contextlib.closing(pytest_flux.AsyncFluxInstance(self.flux)) as flux:
            asyncio.run(asyncio.wait_for(use(flux), self.flux.settings.timeout))

    def add_stand_in(self):
        handle = self.flux.program("rm")
        self.programs.append(KnownProgram(handle, handle.path))

    def keep_kvs(self):
        value = str(len(self.stores))
        self.flux.kvs.put(f"key{value}", value)
        self.stores.append((self.flux.kvs, self.run, value))

    def add_condition(self):
        if not self.has_condition:
            self.faults.always(lambda _: self.condition_holds)
            self.has_condition = True

    def add_fault(self):
        if not self.has_fault:
            self.faults.add(drain(rank=2, lasts=None))
            self.has_fault = self.is_drained = True
            self.fault_events += 1

    def end_faults(self):
        self.faults.end()
        self.fault_events += self.has_fault
        self.has_fault = self.is_drained = False

    def kill_broker(self):
        self.kill_rank(self.random.choice([1, 2]))
        self.await_nodes()

    def kill_in_threads(self):
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(self.kill_rank, [1, 2]))
        self.await_nodes()

    def kill_rank(self, rank):
        self.brokers[rank].kill()
        assert not self.brokers[rank].is_running
        self.flux.wait_status("lost", rank=rank)
        assert self.brokers[rank].wait() == 128 + signal.SIGKILL
        self.run.killed.add(rank)

    def reboot_broker(self):
        rank = self.random.choice([1, 2])
        self.brokers[rank].kill("TERM")
        self.brokers[rank].start()
        self.run.killed.discard(rank)
        self.await_nodes()

    def restart_broker(self):
        if self.run.killed:
            self.brokers[self.run.killed.pop()].start()
            self.await_nodes()

    def await_nodes(self):
        self.flux.rpc("resource.monitor-waitup", {"up": self.size - len(self.run.killed)})

    # -- checks

    def check(self):
        is_running = self.run is not None
        assert self.flux.is_running == is_running
        assert self.flux.statedir == (self.statedir and str(self.statedir))
        assert self.precious.exists()
        if not self.blocks and not self.is_entered:
            assert os.environ["FLUX_URI"] == self.outer_uri
        elif is_running:
            assert os.environ["FLUX_URI"] == self.flux.uri
        else:
            assert not os.path.exists(os.environ["FLUX_URI"].removeprefix("local://"))
        for rank, broker in enumerate(self.brokers):
            assert broker.is_running == (is_running and rank not in self.run.killed)
        for job in self.jobs:
            self.check_job(job)
        for store, run, value in self.stores:
            with self.unless_refused(may_refuse=run is not self.run):
                assert store.get_text(f"key{value}") == value
        for program in self.programs:
            assert (program.handle.path, len(program.handle.calls)) == (program.path, program.launches)
        if self.programs:
            assert (shutil.which("rm") == self.programs[-1].path) == is_running
        assert self.flux.faults is self.faults
        assert (len(self.faults.history), self.faults.missed) == (self.fault_events, [])
        if is_running:
            self.check_run()

    def check_run(self):
        earlier = [job for job in self.jobs if not job.is_lost and job not in self.run.jobs]
        # Only a job of this run is certain to stay listed after a purge.
        purged = [job.handle for job in earlier if job.is_purged]
        saved = [(job.handle, True) for job in earlier if not job.is_purged]
        listed = [(job, job.is_saved) for job in self.flux.jobs if job not in purged]
        assert listed == saved + [(job.handle, False) for job in self.run.jobs]
        assert list(self.flux.resources["drain"]) == (["2"] if self.is_drained else [])
        if self.is_embedded:
            assert len(self.flux.rejections) == self.run.rejections

    def check_job(self, job):
        is_kept = self.run is not None and not job.is_lost and (job in self.run.jobs or not job.is_purged)
        with self.unless_refused(may_refuse=not is_kept):
            assert (job.handle.name, job.handle.status) == (job.name, job.status)
        with self.unless_refused(may_refuse=not is_kept):
            assert job.handle.info()["name"] == job.name
        assert [other for other in self.jobs if other.handle == job.handle] == [job]
        if is_kept:
            assert self.flux.job(job.handle.id) == job.handle

    def unless_refused(self, *, may_refuse):
        return contextlib.suppress(*REFUSALS) if may_refuse else contextlib.nullcontext()

    def finish(self):
        """Make something go wrong, which the stop must report however much has happened before."""
        self.take(self.start)
        alive = [rank for rank in range(1, self.size) if rank not in self.run.killed]
        if self.has_condition:
            self.condition_holds = False
            with pytest.raises(Broken):
                self.flux.stop()
        elif alive:
            rank = self.random.choice(alive)
            os.kill(self.brokers[rank].pid, signal.SIGKILL)
            self.brokers[rank].wait()
            with pytest.raises(pytest_flux.InstanceError, match=f"ended: rank {rank} with exit code 137\n"):
                self.flux.stop()
