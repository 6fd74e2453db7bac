"""All job shells of one broker, the services of leading shells, and the connections from rank 0 to all shells."""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.embedded.broker.core.service import Request
from pytest_flux.embedded.broker.exec.job_tmpdir import Directories
from pytest_flux.embedded.broker.exec.messages import (
    Command,
    Credit,
    Destroy,
    Die,
    Exchange,
    Exited,
    Finish,
    Kill,
    Log,
    OutputLines,
    Proctable,
    ProctableRequest,
    Report,
    Run,
    StdinData,
    Stored,
    Write,
    decode_report,
    encode_command,
)
from pytest_flux.embedded.broker.exec.options import ShellFailure, reads_file
from pytest_flux.embedded.broker.exec.shell import Shell
from pytest_flux.embedded.broker.exec.shell_pool import ShellProcesses
from pytest_flux.embedded.broker.exec.terminal import LIST, SESSION
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import f58plain
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.limits import MAX_TASKS
from pytest_flux.protocol.message import ROLE_OWNER, Message

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.exec.placement import Placement
    from pytest_flux.embedded.broker.jobs.start import Work
    from pytest_flux.protocol.resource_set import ResourceSet
    from pytest_flux.reactor.reactor import Reactor


class ShellRexec(Protocol):
    """Runs processes beside the tasks of a job. See ``services/shell_rexec.py``."""

    @property
    def pids(self) -> list[int]:
        """The ids of the running processes."""

    def receive(self, message: Message) -> None:
        """Handle a request."""

    def shut_down(self, done: Callable[[], None]) -> None:
        """Ask the processes to exit, and call ``done`` when they have, or after a timeout."""

    def destroy(self) -> None:
        """Kill the remaining processes."""


_WINDOW = 1 << 18
"""If more characters of output than this wait to be stored by rank 0, all shells stop reading from their tasks."""

_QUANTUM = 1 << 15
"""Rank 0 reports stored output to a shell at another broker each time that it has stored this many characters."""


@lru_cache
def service_name(userid: int, job_id: int) -> str:
    """The name of the service of a job's leading shell, which the event ``shell.init`` contains."""
    return f"{userid}-shell-{f58plain(job_id)}"


def signal_for(message: Message) -> tuple[int, object]:
    """The job id and the signal of an event ``shell-<id>.kill``. The signal may be invalid.

    For other events, the job id is -1.
    """
    number, _, what = (message.topic or "").removeprefix("shell-").partition(".")
    if what != "kill" or not number.isdigit():
        return -1, None
    try:
        return int(number), message.json().get("signum")
    except ProtocolError:
        return int(number), None


class Shells:
    """The shells of one broker, by job id and rank. Signals from users arrive as events ``shell-<id>.kill``.

    A job has one shell here, except at rank 0, which also runs the shells of fake nodes (see fake_nodes.py).

    Output that rank 0 has not stored yet takes memory. If the shells of this broker together have too much unstored
    output, all of them stop reading from their tasks. (In flux-core, each job shell stops when too many of its own
    commits are unfinished.)
    """

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        config: Mapping[str, Any],
        make_rexec: Callable[[int], ShellRexec],
    ) -> None:
        self._config = config
        self._make_rexec = make_rexec
        self._rexecs: dict[int, ShellRexec] = {}
        self._reactor = reactor
        self._router = router
        self._attributes = attributes
        self._directories = Directories(attributes.get("rundir") or "", router.rank)
        self._processes = ShellProcesses(reactor)
        self._shells: dict[int, dict[int, Shell]] = {}
        self._stdins: dict[int, StdinService] = {}
        self._unstored: dict[int, int] = {}
        self._is_paused = False
        router.subscribe("shell-", self._event)

    def _all(self) -> list[Shell]:
        return [shell for of_job in self._shells.values() for shell in of_job.values()]

    def start(
        self,
        job_id: int,
        rank: int,
        userid: int,
        jobspec: dict[str, Any],
        resources: ResourceSet,
        report: Callable[[Report], None],
        placement: Placement | None = None,
    ) -> None:
        """Start a shell, which calls ``report`` with its reports. Without ``placement``, the shell computes it."""
        is_leader = next(iter(resources), None) == rank

        def reported(told: Report) -> None:
            if isinstance(told, Exited):
                self._forget(job_id, rank, userid, is_leader=is_leader)
            report(told)

        shell = self._shells.setdefault(job_id, {})[rank] = Shell(
            self._reactor,
            self._attributes,
            self._config,
            rank,
            self._directories,
            self._processes,
            job_id,
            jobspec,
            resources,
            reported,
            placement,
        )
        shell.pause(self._is_paused)
        if is_leader:
            self._stdins[job_id] = StdinService(self._router, job_id, userid, shell)
        self._router.services[service_name(userid, job_id)] = partial(self._receive, job_id, userid)
        shell.prepare()

    def _receive(self, job_id: int, userid: int, message: Message) -> None:
        """Handle a request to the service of a job's shell."""
        method = (message.topic or "").partition(".")[2]
        if method.startswith("rexec.") or method == "credit":
            if job_id not in self._rexecs:
                self._rexecs[job_id] = self._make_rexec(userid)
            self._rexecs[job_id].receive(message)
        elif job_id in self._stdins:
            self._stdins[job_id].receive(message)
        else:
            self._router.refuse(message, errno.ENOSYS, f"No service matching {message.topic} is registered")

    def pids(self, *, spare: bool) -> list[int]:
        """The process ids of the shells of running jobs, or of those that are kept for future jobs."""
        beside = [] if spare else [pid for rexec in self._rexecs.values() for pid in rexec.pids]
        return [*self._processes.pids(spare=spare), *beside]

    def rank_of_task(self, pid: int) -> int | None:
        """The rank on which the task with this process id runs; None for any other process."""
        for of_job in self._shells.values():
            for rank, shell in of_job.items():
                if any(task.pid == pid for task in shell.tasks):
                    return rank
        return None

    def count(self, job_id: int, size: int) -> None:
        """Count output that rank 0 has not stored yet: ``size`` more characters, or fewer if ``size`` is negative."""
        if job_id in self._shells:
            self._unstored[job_id] = self._unstored.get(job_id, 0) + size
            self._check_pause()

    def _check_pause(self) -> None:
        # Rank 0 reports stored output in steps of _QUANTUM characters. So up to _QUANTUM characters of each job are
        # stored, but still counted. Subtract them. Otherwise, the stored output of many jobs could exceed _WINDOW,
        # and the shells would never resume.
        unstored = sum(max(0, size - _QUANTUM) for size in self._unstored.values())
        # Resume only below half of _WINDOW. This avoids frequent changes, each of which affects all tasks.
        paused = unstored > (_WINDOW // 2 if self._is_paused else _WINDOW)
        if paused != self._is_paused:
            self._is_paused = paused
            for shell in self._all():
                shell.pause(paused)

    def _forget(self, job_id: int, rank: int, userid: int, *, is_leader: bool) -> None:
        del self._shells[job_id][rank]
        if not self._shells[job_id]:
            del self._shells[job_id]
            self._router.services.pop(service_name(userid, job_id), None)
            if job_id in self._rexecs:
                self._rexecs[job_id].shut_down(lambda: self._rexecs.pop(job_id).destroy())
        if self._unstored.pop(job_id, None) is not None:
            self._check_pause()
        if is_leader:
            self._stdins.pop(job_id).close()

    def command(self, job_id: int, rank: int, command: Command) -> None:
        """Carry out a command from a job to its shell on ``rank``."""
        shell = self._shells.get(job_id, {}).get(rank)
        if shell is None:
            return
        if isinstance(command, Run):
            shell.run()
        elif isinstance(command, Kill):
            shell.kill(command.signum)
        elif isinstance(command, Write):
            piece = decode_io(command.io)
            ranks = None if piece.rank == "all" else frozenset(decode_idset(piece.rank, limit=MAX_TASKS))
            shell.write(ranks, piece.data, eof=piece.eof)
        elif isinstance(command, Exchange):
            shell.exchanged(command)
        elif isinstance(command, Proctable):
            if job_id in self._stdins:
                self._stdins[job_id].send_proctable(command.table)
        elif isinstance(command, Log):
            shell.output.log(*command)
        elif isinstance(command, Credit):
            if shell.credit is not None:
                shell.credit.add(command.credits)
        elif isinstance(command, Stored):
            self.count(job_id, -command.size)
        elif isinstance(command, Die):
            failure = ShellFailure(
                command.text, command.code, component=command.component, wait_status=command.wait_status
            )
            shell.die(failure)
        elif isinstance(command, Finish):
            shell.finish()
        elif isinstance(command, Destroy):
            shell.destroy(command.signum)

    def _event(self, message: Message) -> None:
        if message.topic == "shell-teardown":
            self._tear_down(message.json().get("ids", []))
            return
        job_id, signum = signal_for(message)
        for shell in list(self._shells.get(job_id, {}).values()):
            shell.kill_event(signum)

    def _tear_down(self, job_ids: list[int]) -> None:
        """Handle an event that flux-core lacks: the end of a test or instance has cancelled these jobs."""
        for job_id in job_ids:
            for shell in self._shells.get(job_id, {}).values():
                for task in shell.tasks:
                    task.tear_down()

    def destroy(self) -> None:
        """End all shells and all their processes, because the broker is ending."""
        for shell in self._all():
            shell.destroy()
        for rexec in self._rexecs.values():
            rexec.destroy()
        self._processes.destroy()
        self._directories.destroy()


class StdinService:
    """The service ``<uid>-shell-<job id>`` of a job's leading shell.

    It accepts ``stdin`` requests, with data for one task, several, or all (RFC 24), requests for the job's process
    table (``proctable``), and requests to the job's terminal.
    """

    def __init__(self, router: Router, job_id: int, userid: int, shell: Shell) -> None:
        self._router = router
        self._name = service_name(userid, job_id)
        self._userid = userid
        self._shell = shell
        self._closed: set[int] = set()
        self._is_closed_for_all = False
        self._debuggers: list[Message] = []

    def close(self) -> None:
        """Answer the waiting requests, because the shell has ended."""
        for message in self._debuggers:
            self._router.refuse(message, errno.ECANCELED)

    def send_proctable(self, table: dict[str, Any]) -> None:
        """Send the process table to the clients that have requested it."""
        waiting, self._debuggers = self._debuggers, []
        for message in waiting:
            Request(message, self._router.respond).respond(table)

    def receive(self, message: Message) -> None:
        """Handle a request."""
        method = (message.topic or "").partition(".")[2]
        try:
            if method == "disconnect":
                self._disconnect(message)
            elif method == SESSION:
                self._reach_terminal(message)
            elif method == LIST:
                self._list_terminals(message)
            elif method == "proctable":
                self._check_user(message)
                self._debuggers.append(message)
                self._shell.report(ProctableRequest())
            elif method == "stdin" and not reads_file(self._shell.options):
                self._take(message)
            else:
                raise self._unknown(message)
        except FluxError as error:
            self._router.refuse(message, error.errnum, error.text)
        except ProtocolError as error:
            self._router.refuse(message, errno.EPROTO, str(error))

    def _unknown(self, message: Message) -> FluxError:
        return FluxError(errno.ENOSYS, f"No service matching {message.topic} is registered")

    def _check_user(self, message: Message) -> None:
        if not message.rolemask & ROLE_OWNER and message.userid != self._userid:
            raise FluxError(errno.EPERM)

    def _reach_terminal(self, message: Message) -> None:
        self._check_user(message)
        terminal = self._shell.terminal(0)
        if terminal is None:
            raise self._unknown(message)
        terminal.receive(Request(message, self._router.respond))

    def _list_terminals(self, message: Message) -> None:
        """Answer ``{server: {service, rank, ctime}, sessions: [{id, name, clients, pid, exited, ctime}]}``."""
        self._check_user(message)
        terminals = [(task, task.terminal) for task in self._shell.tasks if task.terminal is not None]
        if not terminals:
            raise self._unknown(message)
        sessions = [terminal.describe(task.tags.rank, task.pid) for task, terminal in terminals if terminal.is_open]
        ctime = min(terminal.ctime for _, terminal in terminals)
        server = {"service": f"{self._name}.terminus", "rank": self._router.rank, "ctime": ctime}
        Request(message, self._router.respond).respond({"server": server, "sessions": sessions})

    def _disconnect(self, message: Message) -> None:
        terminal = self._shell.terminal(0)
        if terminal is not None and message.routes:
            terminal.detach(message.routes[0])
        self._router.refuse(message, 0)

    def _take(self, message: Message) -> None:
        self._check_user(message)
        request = message.json()
        piece = decode_io(request)
        size = self._shell.placement.ntasks
        ranks = set() if piece.rank == "all" else set(decode_idset(piece.rank, limit=MAX_TASKS))
        if self._is_closed_for_all or ranks & self._closed or max(ranks, default=0) >= size:
            raise FluxError(errno.EPIPE)
        if piece.eof:
            self._closed |= ranks
            self._is_closed_for_all = piece.rank == "all" or len(self._closed) == size
        self._shell.report(StdinData(request, len(piece.data)))
        self._router.refuse(message, 0)


# The connection between a job, on rank 0, and one of its shells, which may run at another broker.


class Link:
    """The connection to the shell at the broker ``rank``.

    ``report`` is called with the rank and each report. ``lost`` is called if there will be no more reports.
    """

    def __init__(
        self,
        router: Router,
        shells: Shells,
        rank: int,
        job_id: int,
        report: Callable[[int, Report], None],
        lost: Callable[[int], None],
    ) -> None:
        self.rank = rank
        self._job_id = job_id
        self._router = router
        self._shells = shells if router.broker_of(rank) == router.rank else None
        self._report = report
        self._lost = lost
        self._is_over = False
        self._stored = 0

    def start(self, work: Work, resources: ResourceSet, placement: Placement | None) -> None:
        """Start the shell. If it runs at this broker, it uses ``resources`` and ``placement``, to save time."""
        userid, jobspec = work.userid, work.jobspec
        if self._shells is not None:
            self._shells.start(self._job_id, self.rank, userid, jobspec, resources, self._reported, placement)
            return
        request = {"id": self._job_id, "userid": userid, "jobspec": jobspec, "R": work.resources}
        if placement is not None and placement.condensed:
            request["jobspec"] = {**jobspec, "condensed": list(placement.condensed)}
        self._router.rpc("job-shell.start", request, self._answered, nodeid=self.rank, streaming=True)

    def command(self, command: Command) -> None:
        """Send a command to the shell."""
        if self._is_over:
            return
        if self._shells is not None:
            self._shells.command(self._job_id, self.rank, command)
            return
        self._router.rpc("job-shell.command", encode_command(self._job_id, command), nodeid=self.rank)

    def cut(self) -> None:
        """Ignore all further reports, because the node is lost. On a fake node, the tasks must still be killed."""
        self._is_over = True
        if self._shells is not None:
            self._shells.command(self._job_id, self.rank, Destroy())
        elif self._router.has_fake_nodes:
            self._router.rpc("job-shell.command", encode_command(self._job_id, Destroy()), nodeid=self.rank)

    def _answered(self, message: Message) -> None:
        if not message.errnum:
            report = decode_report(message.json())
            self._reported(report)
            if isinstance(report, OutputLines):
                self._count(len(report.text))
        elif not self._is_over:
            self._is_over = True
            self._lost(self.rank)

    def _count(self, size: int) -> None:
        """Count stored output of a shell at another broker. From time to time, report the number to the shell."""
        self._stored += size
        if self._stored >= _QUANTUM:
            stored, self._stored = self._stored, 0
            self.command(Stored(stored))

    def _reported(self, report: Report) -> None:
        if not self._is_over:
            self._is_over = isinstance(report, Exited)
            self._report(self.rank, report)
