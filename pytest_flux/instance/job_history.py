"""The jobs that belong to a test, and the preparations that keep them within reach after Flux has forgotten them."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux import _host
from pytest_flux.client import waiting
from pytest_flux.client.handle import own_time
from pytest_flux.environment import scratch
from pytest_flux.environment.environ_changes import outside_implicit_blocks
from pytest_flux.environment.site_environ import ASCII_ONLY_MARK
from pytest_flux.findings import rejection_log
from pytest_flux.instance import peers
from pytest_flux.instance.history import own_jobs
from pytest_flux.instance.history.own_jobs import OwnJobs, Submitter
from pytest_flux.instance.history.purged import PurgedFile, PurgedRoots
from pytest_flux.instance.history.sources import RC_EXTRA, JobSource, in_order
from pytest_flux.instance.job import Job
from pytest_flux.instance.job_sync import GRACE
from pytest_flux.protocol import job_spool
from pytest_flux.protocol.duration import parse_starttime
from pytest_flux.system.directories import discard_tree
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.history.kept_records import KeptRecords
    from pytest_flux.sandbox.view import Sandbox

_UNWATCHED = "PYTEST_FLUX_UNWATCHED"


class Judged(NamedTuple):
    """The part of a history that belongs to finished tests: their finished jobs, and the number of rejections.

    It applies while rank 0 has had ``leader_restarts``. If that ``has_exited``, nothing is left for later tests.
    """

    jobs: frozenset[int] = frozenset()
    rejections: int = 0
    leader_restarts: int = 0
    has_exited: bool = False
    unseen: frozenset[str] = frozenset()
    """The codes of failures in this part that no filter has seen, and from which no marker has exempted a test."""


class History(JobSource):
    """The jobs that were submitted to a test's instance since the test or the brokers started, whichever came last.

    Call :meth:`begin` only once: each test, and each run of the brokers, gets a new History.
    """

    def __init__(
        self,
        connect: Callable[[], Flux],
        *,
        list_stand_ins: Callable[[], list[str]] = list,
        late_stand_ins: Callable[[int], list[str]] = lambda _jobid: [],
        find_sandbox: Callable[[], Sandbox | None] = lambda: None,
        watches_scripts: Callable[[], bool] = lambda: True,
        highest_saved: float = 0,
        leader_restarts: int = 0,
    ) -> None:
        super().__init__(
            connect, find_sandbox=find_sandbox, watches_scripts=watches_scripts, late_stand_ins=late_stand_ins
        )
        self._list_stand_ins = list_stand_ins
        # A shared instance keeps the rejections of earlier tests.
        self._earlier_rejections = 0
        self._engine: str | None = None
        # Set for an instance that was not started for tests, where the user may have other jobs.
        self.own_jobs: OwnJobs | None = None
        # A job is new if it was submitted later than the first value, or has a higher id than the second.
        self._start: tuple[float, float] | None = None
        # The highest id in the state that the brokers have started from, if known. Times alone are not enough to
        # recognize those jobs: a virtual clock may have put them in the future.
        self.highest_saved = highest_saved
        self._environ: Mapping[str, str] = os.environ
        self._own_spools = ""
        self._listed: tuple[Flux | None, dict[int, Job]] = (None, {})
        self._kept: KeptRecords | None = None
        # Several tests share a history if their instance is not restored between them.
        self.judged = Judged(leader_restarts=leader_restarts)

    def take_records(self, earlier: History, jobids: set[int]) -> None:
        """Take over the records of these jobs from the previous history, which would remove them when it closes."""
        if not jobids or earlier.spools is None:
            return
        from pytest_flux.instance.history.kept_records import KeptRecords

        self._kept = KeptRecords(jobids, earlier._kept)
        directory, earlier._own_spools = earlier._own_spools, ""
        if directory:
            # If a nested instance does not respond, keep too much rather than too little.
            with waiting.real_time, suppress(OSError), earlier.answering_within(0):
                self._kept.remove_others(directory, lambda jobid: Job(jobid, earlier.connect, GRACE, earlier))

    def begin(self, uri: str, engine: str | None, *, exclusive: bool, earlier: History | None = None) -> None:
        """Start keeping purged jobs. ``engine`` is None if the instance was not started for tests."""
        self._engine, self.is_foreign = engine, engine is None
        # The programs of wide fixtures still submit with the mark of the earlier history.
        self.own_jobs = None if earlier is None else earlier.own_jobs
        self._environ = _host.current().environ_of_test(outside_implicit_blocks(os.environ))
        if self.is_foreign and self.own_jobs is None:
            self.own_jobs = OwnJobs(Submitter())
        rundir = os.path.dirname(uri.removeprefix("local://"))
        directory = scratch.directory_of(rundir)
        self.has_ascii_ids = engine != "system" and os.path.exists(f"{directory}/{ASCII_ONLY_MARK}")
        if engine is None:
            return
        # Tests that break the instance or fill its disk must still be able to run.
        with suppress(OSError):
            if engine == "embedded":
                self._purged = PurgedFile(rundir).create(exclusive=exclusive)
            else:
                self._purged = PurgedRoots(uri, self.timeout)
            os.makedirs(f"{directory}/{job_spool.DIRECTORY}", mode=0o700, exist_ok=True)
            self.spools = f"{directory}/{job_spool.DIRECTORY}"
            # The link to a long rundir may disappear before we close.
            self._own_spools = f"{os.path.realpath(directory)}/{job_spool.DIRECTORY}" if exclusive else ""
            self._earlier_rejections = len(rejection_log.read(self.spools))

    def stop_archiving(self) -> None:
        """Stop keeping purged jobs. The records stay, because the teardown of a fixture may still check its jobs."""
        super().close()
        self._listed = None, {}

    def close(self) -> None:
        """See JobSource."""
        self.stop_archiving()
        if self._own_spools and self.spools is not None:
            discard_tree(self._own_spools)
        self.spools = None

    def _is_kept(self, jobid: int | None) -> bool:
        return self._kept is not None and jobid in self._kept.jobids

    def has_records_of(self, jobid: int) -> bool:
        """See JobSource."""
        if self.spools is None or not os.path.isdir(self.spools):
            return False
        if self._is_kept(jobid):
            return True
        return self._is_new(jobid, Job(jobid, self.connect, GRACE, self)._current().t_submit, self._beginning())

    def rejections(self, jobid: int | None = None) -> list[rejection_log.Rejection] | None:
        """See JobSource."""
        if self._engine != "embedded" or self.spools is None:
            return None
        self.require_records()
        # If pytest itself runs in a job, the test's submissions have the variables of that job.
        outside = rejection_log.job_of(self._environ)
        recorded = rejection_log.read(self.spools)
        if not self._is_kept(jobid):
            del recorded[: self._earlier_rejections]
        return [each._replace(jobid=None) if each.jobid == outside else each for each in recorded]

    def stand_ins(self) -> list[str]:
        """See JobSource."""
        return self._list_stand_ins()

    def inherited_environ(self) -> Mapping[str, str]:
        """See JobSource. This is the environment at the start of the test."""
        return self._environ

    def other_rundirs(self) -> list[str]:
        """See JobSource."""
        # An instance that was not started for tests would have to be asked, and has no files of ours.
        return [each.run.rundir for each in peers.running() if each.run.engine() is not None]

    def jobs(self, make: Callable[[int], Job], *, with_saved: bool = False) -> list[Job]:
        """Return a Job for each of :meth:`ids`. Earlier ones are reused, because they remember finished jobs."""
        ids, (flux, earlier) = self.ids(with_saved=with_saved), self._listed
        # Rank 0 may have been restarted, and give the same ids to other jobs.
        known = earlier if flux is self._listed_by else {}
        listed = {jobid: known.get(jobid) or make(jobid) for jobid in ids}
        self._listed = self._listed_by, known | listed
        return list(listed.values())

    def add_to(self, environ: dict[str, str]) -> None:
        """Add the variables that make nested instances save their jobs, and that turn off the watching of scripts."""
        environ.pop(_UNWATCHED, None)
        if not self.watches_scripts():
            environ[_UNWATCHED] = "1"
        if self.own_jobs is not None:
            environ[own_jobs.VARIABLE] = self.own_jobs.submitter.current
        if self.spools is not None:
            environ[job_spool.VARIABLE] = self.spools
        if self._engine != "embedded":
            others = [place for place in environ.get("FLUX_RC_EXTRA", "").split(":") if place not in ("", RC_EXTRA)]
            environ.update(FLUX_RC_EXTRA=":".join([*others, RC_EXTRA]), PYTEST_FLUX_ARCHIVER=sys.executable)

    def with_mark(self, jobspec: dict[str, Any]) -> dict[str, Any]:
        """Return a jobspec whose job counts as the test's, whatever its environment is."""
        return jobspec if self.own_jobs is None else self.own_jobs.submitter.with_mark(jobspec)

    def listed(self, timeout: float) -> list[dict[str, Any]]:
        """The job-list attributes of the jobs for a report: all new ones, or the test's in a foreign instance."""
        jobs = self.connect().jobs
        if not self.is_foreign:
            listed = jobs.list(timeout=timeout)
            with self.answering_within(timeout):
                started = self._started()
            return [job for job in listed if not self._is_saved(job["id"], job.get("t_submit", math.inf), started)]
        with self.answering_within(timeout):
            ids = set(self.ids())
        return [job for job in jobs.list(constraint={"userid": [os.getuid()]}, timeout=timeout) if job["id"] in ids]

    def skip_existing(self, *, has_own_time: bool) -> None:
        """Leave out the jobs that exist now. ``has_own_time`` is true if the instance's time may differ from ours."""
        self._start = (time.time(), math.inf)
        if self.own_jobs is not None:
            # The mark identifies the jobs, and private mode would hide the highest id of the instance.
            with suppress(OSError):
                self._start = (math.inf, max(self.connect().jobs.last("[:1]"), default=0))
        elif has_own_time:
            with suppress(OSError):
                flux = self.connect()
                highest = flux.rpc("job-manager.getinfo", nodeid=0).get()["max_jobid"]
                # Time alone does not tell old jobs from new ones while a virtual clock stands still.
                self._start = (own_time(flux) or math.inf, highest)

    def is_new(self, jobid: int, submitted: float) -> bool:
        """Whether a job is neither known to be saved, nor left out by :meth:`skip_existing`. Sends no request."""
        return self._is_new(jobid, submitted, self._start or (-math.inf, math.inf))

    def _is_new(self, jobid: int, submitted: float, beginning: tuple[float, float]) -> bool:
        since, highest = beginning
        return jobid > self.highest_saved and (submitted > since or jobid > highest)

    def is_saved(self, jobid: int, submitted: float) -> bool:
        """See JobSource. The earlier jobs of a foreign instance are the user's own work, and never count."""
        return not self.is_foreign and self._is_saved(jobid, submitted, self._started())

    def _is_saved(self, jobid: int, submitted: float, started: float) -> bool:
        # A test's job stays new if only rank 0 is restarted, provided that we know when the test began.
        is_of_test = self._start is not None and self._is_new(jobid, submitted, self._start)
        return jobid <= self.highest_saved or (submitted <= started and not is_of_test)

    def _started(self) -> float:
        # The attribute is rounded to hundredths of a second.
        return parse_starttime(self.connect().getattr("broker.starttime")) - 0.01

    def _beginning(self) -> tuple[float, float]:
        return self._start or (self._started(), math.inf)

    def ids(self, *, with_saved: bool = False) -> list[int]:
        """See JobSource. In an instance that was not started for tests, only the jobs with our mark count."""
        beginning = self._beginning()
        if self.own_jobs is not None:
            ids = [jobid for jobid in reversed(self.connect().jobs.last("[:]")) if jobid > beginning[1]]
            return self.own_jobs.select(self.connect(), ids)
        times = self._submit_times()
        # The usual case needs no look at each job, which matters in a loop over a sweep.
        if times and self._is_new(min(times), min(times.values()), beginning):
            return in_order(times)
        new = {jobid: submitted for jobid, submitted in times.items() if self._is_new(jobid, submitted, beginning)}
        if not with_saved or len(new) == len(times):
            return in_order(new)
        # Saved jobs may come from several runs, whose clocks need not agree. Their ids always increase.
        started = self._started()
        saved = [jobid for jobid in sorted(times.keys() - new.keys()) if self._is_saved(jobid, times[jobid], started)]
        return saved + in_order(new)
