"""`flux exec` and `flux sproc`: run a program on the host of each broker, and control programs in the background."""

from __future__ import annotations

import errno
import os
import signal
import sys
import time
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from pytest_flux.client.releases import version_without
from pytest_flux.embedded.commands.argument_values import integer, positional
from pytest_flux.embedded.commands.arguments import ArgumentCommand, connect
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explain, naming, reason
from pytest_flux.embedded.commands.programs.remote_process import (
    EXITED,
    FAILED,
    RUNNING,
    STARTING,
    RemoteProcess,
    describe_command,
)
from pytest_flux.embedded.commands.stdio import MAX_READ, Stdin, outlive_readers, write_to
from pytest_flux.environment import site_environ
from pytest_flux.environment.fake_node import node_environ
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.limits import limit_note
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.protocol.options import Option, parse_integer
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.rexec import FLAG_WAITABLE
from pytest_flux.protocol.wait_status import exit_code, signal_text
from pytest_flux.reactor.reactor import Reactor

if TYPE_CHECKING:
    from pytest_flux.client import Flux, Rpc
    from pytest_flux.protocol.options import Options

INTERRUPT_WINDOW = 1.0
"""A second ^C within this time, in seconds, ends the command; the processes continue."""

# A shell's exit codes for programs that cannot be run or found, and EX_NOHOST for a rank that is offline.
_EXIT_CODES = {errno.EPERM: 126, errno.EACCES: 126, errno.ENOENT: 127, errno.EHOSTUNREACH: 68}


class ExecSession:
    """All processes of one `flux exec` command."""

    def __init__(self, flux: Flux, context: Context, options: Options, service: str, started: float) -> None:
        self._flux = flux
        self._context = context
        self._service = service
        self._started = started
        self._verbose = options.has("verbose")
        self._quiet = options.has("quiet")
        self._label_output = options.has("label-io")
        self._reactor = Reactor()
        self._processes: dict[int, RemoteProcess] = {}
        self._hanging: set[int] = set()
        self._exits: dict[str, set[int]] = {}
        self._exit_code = 0
        self._has_left = False
        self._interrupts: list[float] = []
        self._target: int | str | None = None
        self._name = options.arguments[0]
        # Like flux-core, use flow control for stdin by default, except with the service sdexec.
        flow = options.get("stdin-flow", "off" if service == "sdexec" else "on")
        self._flow_control = flow == "on" and not version_without(self._flux, changes.STDIN_CREDITS)
        self._stdin: Stdin | None = None if options.has("noinput") else Stdin(self._reactor, self._forward)

    def start(self, ranks: list[int], commands: dict[int, dict[str, Any]], target: int | str | None) -> None:
        """Start the command of each rank, or attach to running processes."""
        self._target = target
        if isinstance(target, str):
            self._name = f"label {target}"
        elif target is not None:
            self._name = f"pid {target}"
        else:
            self._name = commands[ranks[0]]["cmdline"][0]
        self._tell(f"Starting {self._name} on {_bracketed(ranks)}")
        for rank in ranks:
            if target is not None:
                process = RemoteProcess.attach(self._flux, rank, target, service=self._service)
            else:
                process = RemoteProcess.start(
                    self._flux, rank, commands[rank], service=self._service, flow_control=self._flow_control
                )
            process.rpc.then(self._follow)
            self._processes[rank] = process
        self._hanging = set(ranks)
        self._flux.flush()
        self._tell("Sent all requests")

    def run(self) -> int:
        """Wait for all processes, and return the exit code."""
        if self._stdin is None:
            for process in self._processes.values():
                process.close_stdin()
        for signum in (signal.SIGINT, signal.SIGTERM):
            self._reactor.on_signal(signum, self._signal)
        self._reactor.on_readable(self._flux.fileno(), self._dispatch)
        self._reactor.call_soon(self._dispatch)
        try:
            self._reactor.run()
        finally:
            if self._stdin is not None:
                self._stdin.close()
            self._reactor.close()
        if self._has_left:
            return self._exit_code
        ended = sum(process.state in (EXITED, FAILED) for process in self._processes.values())
        self._tell(f"{ended} tasks complete with code {self._exit_code}")
        if not self._quiet:
            for text, ranks in self._exits.items():
                sys.stderr.write(f"{_bracketed(ranks)}: {text}\n")
        return self._exit_code

    def _dispatch(self) -> None:
        self._flux.dispatch()
        sys.stdout.buffer.flush()
        sys.stderr.buffer.flush()
        if all(process.complete for process in self._processes.values()):
            self._reactor.stop()
        elif self._stdin is not None:
            self._stdin.allow(self._room())

    def _room(self) -> int:
        """Return how many bytes of stdin can be sent to all processes now; 0 until all processes have started."""
        states = [process.state for process in self._processes.values()]
        if STARTING in states:
            return 0
        running = [process for process in self._processes.values() if process.state == RUNNING]
        if not running:
            return 0
        return min(process.credits for process in running) if self._flow_control else MAX_READ

    def _follow(self, rpc: Rpc) -> None:
        process = self._processes[rpc.nodeid]
        if process.complete:
            return
        for stream, data in process.take_output():
            if b"\0" in data:
                explain(
                    "`flux exec` drops the rest of a line after a NUL byte; write binary data to a file, or encode it"
                )
                data = b"".join(line.partition(b"\0")[0] for line in data.splitlines(keepends=True))
            out = sys.stderr.buffer if stream == "stderr" else sys.stdout.buffer
            out.write(b"%d: %s" % (process.rank, data) if self._label_output else data)
        if process.complete:
            self._finish(process)

    def _finish(self, process: RemoteProcess) -> None:
        if process.error is not None:
            sys.stdout.buffer.flush()
            self._context.log(f"Error: rank {process.rank}: {self._name}: {reason(process.error)}")
            code = _EXIT_CODES.get(process.error.errnum, 1)
        else:
            self._hanging.discard(process.rank)
            code = exit_code(process.status)
            killed = os.WIFSIGNALED(process.status)
            text = signal_text(os.WTERMSIG(process.status)) if killed else f"Exit {code}"
            if code:
                self._exits.setdefault(text, set()).add(process.rank)
        self._exit_code = max(self._exit_code, code)

    def _forward(self, data: bytes) -> None:
        """Send data from stdin to every process that still reads it; empty data means the end of stdin."""
        for process in self._processes.values():
            if process.state in (STARTING, RUNNING):
                if data:
                    process.write(data)
                else:
                    process.close_stdin()
        # Send everything now, because the reactor only waits for responses, and sends nothing.
        self._flux.flush()
        self._dispatch()

    def _signal(self, signum: int) -> None:
        if signum == signal.SIGINT:
            if self._target is not None:
                name = self._target
                sys.stderr.write(f"detached; use 'flux sproc kill {name}' to signal it\n")
                self._leave(0)
                return
            if len(self._interrupts) >= 2 and time.monotonic() - self._interrupts[-1] < INTERRUPT_WINDOW:
                sys.stderr.write(f"{_bracketed(self._hanging)}: command still running at exit\n")
                self._leave(1)
                return
        running = [process for process in self._processes.values() if process.state == RUNNING]
        if self._verbose:
            sys.stderr.write(f"sending signal {int(signum)} to {len(running)} running processes\n")
        for process in running:
            process.kill(signum).abandon()
        if signum == signal.SIGINT:
            if self._interrupts:
                sys.stderr.write(f"interrupt (Ctrl+C) one more time within {INTERRUPT_WINDOW:.2f} sec to exit\n")
            self._interrupts.append(time.monotonic())
        sys.stderr.flush()
        self._flux.flush()
        self._dispatch()

    def _leave(self, code: int) -> None:
        self._has_left = True
        self._exit_code = code
        sys.stderr.flush()
        self._reactor.stop()

    def _tell(self, text: str) -> None:
        if self._verbose:
            sys.stderr.write(f"{(time.monotonic() - self._started) * 1000:03f}ms: {text}\n")
            sys.stderr.flush()


def _bracketed(ranks: Iterable[int]) -> str:
    """Format a set of ranks as in Flux's messages: in brackets if there are several."""
    text = encode_idset(ranks)
    return text if text.isdigit() else f"[{text}]"


OPTIONS = (
    Option("rank", "r", "IDSET", usage="Run on these ranks (default: all)"),
    Option("exclude", "x", "IDSET", usage="Exclude these ranks"),
    Option("bg", usage="Run in the background, and print each rank and pid"),
    Option("waitable", usage="With --bg, keep the exit status until it is collected"),
    Option("attach", usage="Attach to a background process by pid or label"),
    Option("label", argument="LABEL", usage="Label the process, for use in place of its pid"),
    Option("dir", "d", "PATH", usage="Run it in this directory (default: the current one)"),
    Option("label-io", "l", usage="Print the rank before each line of output"),
    Option("noinput", "n", usage="Redirect stdin from /dev/null"),
    Option("verbose", "v", usage="Show progress"),
    Option("quiet", "q", usage="Do not report nonzero exit codes"),
    Option("service", argument="NAME", hidden=True, usage="Use this service (default: rexec)"),
    Option("setopt", argument="NAME=VALUE", hidden=True, usage="Set an option of the process"),
    Option("stdin-flow", argument="on|off", hidden=True, usage="Enable or disable flow control for stdin"),
    Option("with-imp", usage="Run it under 'flux-imp run'"),
    Option("jobid", "j", "JOBID", usage="Run it next to the tasks of a job; ranks are then relative to the job"),
    Option("sign", hidden=True, usage="Sign requests (not supported)"),
)


def execute(options: Options, context: Context) -> int:
    """Run the program on each rank. Without --bg, wait for all processes, and return the highest exit code."""
    started = time.monotonic()
    target = _check(options, context)
    command = None if target is not None else _describe(options)
    with context.open() as flux:
        if command is not None:
            _complete(flux, command, with_imp=options.has("with-imp"))
        service = "rexec"
        fake_hosts = {} if options.has("jobid") else _fake_hosts(flux)
        available: Sequence[int] = range(max(flux.size, len(fake_hosts)))
        if options.has("jobid"):
            from pytest_flux.embedded.commands.jobs.tasks import find_shells

            service, available = find_shells(flux, options.get("jobid") or "")
        chosen = select_ranks(len(available), options.get("rank", "all") or "", options.get("exclude"))
        ranks = [available[index] for index in chosen]
        if isinstance(target, int) and len(ranks) > 1:
            raise CommandError("--attach by pid requires a single target rank (use --rank)")
        service = options.text("service", service)
        commands = {} if command is None else {rank: _on_node(command, rank, fake_hosts) for rank in ranks}
        if options.has("bg"):
            return _run_in_background(flux, context, commands, service, waitable=options.has("waitable"))

        outlive_readers()
        session = ExecSession(flux, context, options, service, started)
        session.start(ranks, commands, target)
        return session.run()


def _fake_hosts(flux: Flux) -> dict[int, str]:
    """The name of each fake node, by rank. On the site that they stand for, each of them has a broker."""
    try:
        if "fake-resources" not in flux.rpc("config.get").get():
            return {}
        resources = ResourceSet.decode(flux.rpc("resource.status", nodeid=0).get()["R"])
    except FluxError:
        # The resource module may have been removed.
        return {}
    return {rank: node.hostname for rank, node in resources.nodes.items()}


def _on_node(command: dict[str, Any], rank: int, fake_hosts: dict[int, str]) -> dict[str, Any]:
    if rank not in fake_hosts:
        return command
    return {**command, "env": node_environ(fake_hosts[rank], rank, command["env"], adds_hostname=False)}


def _check(options: Options, context: Context) -> int | str | None:
    """Check that the options fit together. Return the process to attach to, if any. Raises CommandError."""
    words = options.arguments
    if options.has("attach"):
        if not words:
            raise CommandError("--attach requires a pid or label argument")
        if len(words) > 1:
            raise CommandError("--attach takes a single pid or label argument")
        if options.has("bg") or options.has("waitable"):
            raise CommandError("--attach cannot be used with --bg or --waitable")
    elif not words:
        raise context.command.usage_error()
    if options.has("waitable") and not options.has("bg"):
        raise CommandError("--waitable can only be used with --bg")
    if options.get("stdin-flow", "on") not in ("on", "off"):
        raise CommandError("Set --stdin-flow to on or off")
    if options.has("sign"):
        raise CommandError("--sign needs flux-core: this command cannot sign requests")
    if not options.has("attach"):
        return None
    pid = parse_integer(words[0])
    return pid if pid is not None and pid > 0 else words[0]


def _describe(options: Options) -> dict[str, Any]:
    directory = options.get("dir")
    if directory is None:
        try:
            directory = os.getcwd()
        except OSError as error:
            raise CommandError(f"get_current_dir_name: {error.strerror}") from None
    if options.get("label") == "":
        raise CommandError(f"failed to set label: {os.strerror(errno.EINVAL)}")
    settings = {}
    for setting in options.all("setopt"):
        name, equals, value = setting.partition("=")
        if not equals:
            raise CommandError(f"error handling '{setting}' option: {os.strerror(errno.EINVAL)}")
        settings[name] = value
    environment = {name: value for name, value in os.environ.items() if name != "FLUX_PROXY_REMOTE"}
    return describe_command(
        options.arguments,
        cwd=None if directory == "none" else directory,
        env=environment,
        label=options.get("label"),
        options=settings,
    )


def _complete(flux: Flux, command: dict[str, Any], *, with_imp: bool) -> None:
    """Add the instance's values to a command: the path of the IMP, and the D-Bus address of the owner's systemd."""
    if with_imp:
        path = flux.rpc("config.get").get().get("exec", {}).get("imp")
        if path is None:
            raise CommandError(f"--with-imp: exec.imp path not found in config: {os.strerror(errno.ENOENT)}")
        command["cmdline"][:0] = [path, "run"]
    with naming("failed to fetch security.owner attribute"):
        owner = flux.getattr("security.owner")
    command["env"].setdefault("DBUS_SESSION_BUS_ADDRESS", f"unix:path=/run/user/{owner}/bus")


def select_ranks(size: int, include: str, exclude: str | None) -> list[int]:
    """Return the ranks that --rank and --exclude select. Raises CommandError."""
    invalid = os.strerror(errno.EINVAL)
    try:
        ranks = list(range(size)) if include == "all" else decode_site_idset(include)
    except ValueError as error:
        raise CommandError(f"failed to decode idset '{include}': {invalid}{limit_note(error)}") from None
    if not ranks or ranks[-1] >= size:
        raise CommandError(f"One or more invalid --ranks specified: {include}")
    try:
        excluded = frozenset(decode_site_idset(exclude or ""))
    except ValueError as error:
        raise CommandError(f"error decoding --exclude idset: {invalid}{limit_note(error)}") from None
    ranks = [rank for rank in ranks if rank not in excluded]
    if not ranks:
        raise CommandError("No targets specified")
    return ranks


def _run_in_background(
    flux: Flux, context: Context, commands: dict[int, dict[str, Any]], service: str, *, waitable: bool
) -> int:
    request = {"flags": FLAG_WAITABLE if waitable else 0, "local_flags": 0}
    status = 0
    for rpc in [flux.rpc(f"{service}.exec", {"cmd": cmd, **request}, nodeid=rank) for rank, cmd in commands.items()]:
        try:
            print(f"{rpc.nodeid}: {rpc.get()['pid']}")
        except FluxError as error:
            sys.stdout.flush()
            context.log(f"Error: rank {rpc.nodeid}: {commands[rpc.nodeid]['cmdline'][0]}: {reason(error)}")
            status = 1
    return status


# `flux sproc` controls the processes that `flux exec` has started in the background.

_COMMON = (
    Option("rank", "r", "RANK", usage="Use the broker of this rank (default: the local one)"),
    Option("service", "s", "SERVICE", usage="Use this service (default: rexec)"),
)
KILL_OPTIONS = (*_COMMON, Option("wait", "w", usage="Wait for the process and exit with its status"))
WAIT_OPTIONS = (*_COMMON, Option("output", "o", usage="Print the retained output"))
PS_OPTIONS = (
    *_COMMON,
    Option("format", "o", "FORMAT", usage="Output format, e.g. '{pid} {state} {label} {rank} {cmd}'"),
    Option("no-header", "n", usage="Do not print a header"),
)

_FORMAT = "{pid:>9} {statex:<3} {flags:<11h} +:{label:<16} {cmd}"
_FORMAT_WITHOUT_FLAGS = "{pid:>9} {state:<2} {label:<12} {cmd}"
_HEADINGS = {"pid": "PID", "state": "ST", "label": "LABEL", "rank": "RANK", "cmd": "COMMAND"}
_FLAG_HEADINGS = {"flags": "FLAGS", "attached": "ATTACHED", "statex": "ST"}


def kill(options: Options, context: Context) -> int:
    """Send a signal to a process."""
    text, name = positional(options, context, "signum", "pid")
    signum = parse_integer(text)
    if signum is None:
        raise CommandError(f"invalid literal for int() with base 10: '{text}'")
    target = _target(name)
    with connect() as flux:
        # Ask for the status before sending the signal, because afterwards the process may not exist any more.
        waiting = _ask(flux, options, context, "wait", target) if options.has("wait") else None
        try:
            _ask(flux, options, context, "kill", {**target, "signum": signum}).get()
        except FluxError as error:
            context.log(f"kill: [Errno {error.errnum}] {reason(error)}")
            if waiting is None or error.errnum != errno.ESRCH:
                return 1
        return 0 if waiting is None else exit_code(_get(waiting, "kill: wait failed")["status"])


def wait(options: Options, context: Context) -> int:
    """Wait for a process to end, and exit with its exit code."""
    (name,) = positional(options, context, "pid")
    with connect() as flux:
        answer = _get(_ask(flux, options, context, "wait", _target(name)), "wait")
    if options.has("output"):
        for value in answer.get("output", ()):
            io = decode_io(value)
            stream = sys.stdout if io.stream == "stdout" else sys.stderr
            write_to(stream, io.data)
            stream.buffer.flush()
    return exit_code(answer["status"])


def ps(options: Options, context: Context) -> int:
    """List the processes."""
    from pytest_flux.embedded.commands.format import Format

    if site_environ.has(changes.PROCESS_FLAGS):
        output = Format(options.get("format") or _FORMAT, _HEADINGS | _FLAG_HEADINGS)
    else:
        output = Format(options.get("format") or _FORMAT_WITHOUT_FLAGS, _HEADINGS)
    with connect() as flux:
        answer = _get(_ask(flux, options, context, "list", {}), "ps")
    rows = [_ProcessLine(process, answer["rank"]) for process in answer["procs"]]
    output.print(rows, header=not options.has("no-header"))
    return 0


class _ProcessLine:
    def __init__(self, process: dict[str, Any], rank: int) -> None:
        is_attached = process.get("attached", False)
        self._values = {
            **process,
            "label": process.get("label") or "-",
            "rank": rank,
            "attached": is_attached,
            "statex": process.get("state", "") + ("+" if is_attached else ""),
            "flags": ",".join(flag for flag in ("bg", "waitable") if process.get(flag)),
        }

    def field(self, name: str) -> Any:  # noqa: ANN401
        """Return the value of a field. Older brokers do not report all of them."""
        return self._values.get(name, "")


def _target(text: str) -> dict[str, Any]:
    pid = parse_integer(text)
    return {"pid": -1, "label": text} if pid is None else {"pid": pid}


def _ask(flux: Flux, options: Options, context: Context, method: str, request: dict[str, Any]) -> Rpc:
    nodeid = integer(options, context, "rank", NODEID_ANY)
    return flux.rpc(f"{options.get('service', 'rexec')}.{method}", request, nodeid=nodeid)


def _get(rpc: Rpc, error_message: str) -> dict[str, Any]:
    try:
        return rpc.get()
    except FluxError as error:
        raise CommandError(f"{error_message}: [Errno {error.errnum}] {reason(error)}") from None


COMMANDS = (
    Command("flux-exec", execute, usage="[OPTIONS]...", options=OPTIONS),
    ArgumentCommand(
        "flux-sproc",
        summary="List, signal and wait for background processes of flux exec",
        subcommands=(
            ArgumentCommand("flux-sproc kill", kill, usage="[OPTIONS] SIGNUM PID|LABEL", options=KILL_OPTIONS),
            ArgumentCommand("flux-sproc wait", wait, usage="[OPTIONS] PID|LABEL", options=WAIT_OPTIONS),
            ArgumentCommand("flux-sproc ps", ps, options=PS_OPTIONS),
        ),
    ),
)
