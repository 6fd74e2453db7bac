"""`job-shell`, the service of every broker for its job shells, and `job-exec`, the service of rank 0 for clients."""

from __future__ import annotations

import errno
import signal
from collections.abc import Mapping
from math import ceil
from typing import TYPE_CHECKING, Any, NoReturn

from pytest_flux.embedded.broker.core.service import ALL, Answer, Later, Request, Service, method
from pytest_flux.embedded.broker.exec.ending import find_signal, kill_config
from pytest_flux.embedded.broker.exec.messages import Exited, OutputLines, Report, decode_command, encode_report
from pytest_flux.protocol.config_tables import EXEC_METHODS
from pytest_flux.protocol.duration import finite, parse_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.limits import MAX_SHELLS
from pytest_flux.protocol.message import encode_json
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.exec.job_exec import JobExec
    from pytest_flux.embedded.broker.exec.shells import Shells
    from pytest_flux.embedded.broker.modules.table import Arguments


class JobShellService(Service):
    """Starts job shells at this broker, and passes commands to them, when rank 0 requests it."""

    name = "job-shell"

    def __init__(self, router: Router, log: BrokerLog, shells: Shells) -> None:
        super().__init__(router, log)
        self._shells = shells

    @method("start")
    def start(self, request: Request) -> Later:
        """``{id, userid, jobspec, R}`` → ``{report, particulars}`` until the shell has ended."""
        request.require_streaming()
        job_id, userid = request.field("id", int), request.field("userid", int)
        jobspec, resources = request.field("jobspec", dict), ResourceSet.decode(request.field("R", dict))
        later = self.hold(request)

        def report(told: Report) -> None:
            if isinstance(told, OutputLines):
                self._shells.count(job_id, len(told.text))
            request.respond(encode_json(encode_report(told)))
            if isinstance(told, Exited):
                self.release(request)
                request.finish()

        self._shells.start(job_id, self.router.rank, userid, jobspec, resources, report)
        return later

    @method("command")
    def command(self, request: Request) -> Answer:
        """``{id, command, particulars}``: send a command to a shell. There is no response."""
        self._shells.command(request.field("id", int), self.router.rank, decode_command(request.json()))
        return None


class JobExecService(Service):
    """Answers requests of clients about running jobs (flux-core's job-exec)."""

    name = "job-exec"

    def __init__(self, router: Router, log: BrokerLog, executor: JobExec, config: Mapping[str, Any]) -> None:
        super().__init__(router, log)
        self._exec = executor
        self._config = config

    @method("start")
    def start(self, request: Request) -> NoReturn:
        """``{id, userid, owner, reattach, R}``: refused, because the built-in job manager starts jobs directly."""
        request.field("id", int)
        raise FluxError(errno.ENOSYS, "an embedded broker starts jobs by itself")

    @method("critical-ranks", roles=ALL)
    def critical_ranks(self, request: Request) -> Answer:
        """``{id, ranks}``: the job ends if a shell in ``ranks`` is lost, and continues if any other shell is lost."""
        shells = request.idset("ranks", MAX_SHELLS)
        userid = None if request.is_owner else request.message.userid
        self._exec.set_critical(request.field("id", int), shells, userid)
        return None

    @method("override", roles=ALL)
    def override(self, request: Request) -> Answer:
        """``{jobid, event, status?}``: start or finish a mock job that has ``exec.test.override`` set."""
        event, job_id = request.field("event", str), request.field("jobid", int)
        self._exec.override(job_id, event, request.field("status", int, 0), request.message.userid)
        return None

    @method("fake-power")
    def fake_power(self, request: Request) -> Answer:
        """``{ranks, on}``: the part of ``resource.fake-power`` that concerns running jobs."""
        self._exec.power(set(decode_idset(request.field("ranks", str))), on=request.field("on", bool))
        return None

    @method("stats-get")
    def stats_get(self, request: Request) -> Answer:
        """→ information about each job, and the settings for starting and killing jobs."""
        config = kill_config(self._config)
        table = self._config.get("exec")
        told = table if isinstance(table, dict) else {}
        # Limit the value, because flux-core keeps it in a C int.
        stop_timer = ceil(min(config.effective_max_timeout, _LONGEST_TIMER))
        return {
            "method": told.get("method", EXEC_METHODS[0]),
            "kill-timeout": finite(config.timeout),
            "term-signal": signal.Signals(config.term_signal).name,
            "kill-signal": signal.Signals(config.kill_signal).name,
            "max-kill-count": config.max_count,
            "max-kill-timeout": finite(config.max_timeout),
            "effective-max-kill-timeout": finite(config.effective_max_timeout),
            "jobs": self._exec.stats(),
            "config": {
                "default_cwd": "/tmp",
                "default_job_shell": told.get("job-shell", "flux-shell"),
                "default_barrier_timeout": finite(config.barrier),
                "shell_exit_timeout": finite(config.shell_exit),
                "exec_service": told.get("service", "rexec"),
                "sdexec_stop_timer_sec": told.get("sdexec-stop-timer-sec", stop_timer),
                **{name: told[key] for name, key in _OPTIONAL if key in told},
            },
        }


_LONGEST_TIMER = 2**31 - 1
_OPTIONAL = (("flux_imp_path", "imp"), ("sdexec_properties", "sdexec-properties"))


def check_arguments(arguments: Arguments) -> None:
    """Check the values of the module's arguments. FluxError EINVAL, in flux-core's words."""
    for name in ("kill-timeout", "max-kill-timeout"):
        if name in arguments:
            try:
                seconds = parse_duration(arguments[name])
            except ProtocolError:
                seconds = 0.0
            if not seconds:
                raise FluxError(errno.EINVAL, f"invalid {name}: {arguments[name]}")
    if (limit := arguments.get("shell-exit-timeout", "none")) != "none":
        try:
            parse_duration(limit)
        except ProtocolError:
            raise FluxError(errno.EINVAL, f"invalid shell-exit-timeout: {limit}") from None
    for name in ("kill-signal", "term-signal"):
        if name in arguments and find_signal(arguments[name]) is None:
            raise FluxError(errno.EINVAL, f"invalid {name}: {arguments[name]}")
    if arguments.get("method", EXEC_METHODS[0]) not in EXEC_METHODS:
        raise FluxError(errno.EINVAL, f"unknown exec.method '{arguments['method']}'")
