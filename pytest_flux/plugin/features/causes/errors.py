"""Findings from the attributes of exceptions, and from the messages of Flux's commands and of Python."""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from traceback import walk_tb

from pytest_flux.client.job_follow import JobFailed
from pytest_flux.client.story import suggest_words
from pytest_flux.clock.errors import ClockError, NothingDue, was_moving_clock
from pytest_flux.environment.bindings_remedy import install_command
from pytest_flux.findings import Finding
from pytest_flux.findings.error_chain import chain_of
from pytest_flux.findings.exceptions import describe
from pytest_flux.instance import environ_blocks
from pytest_flux.instance.errors import ProgramFailed, of_failed_program
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.plugin.session.tracebacks import lacks_bindings
from pytest_flux.system.unpatched import subprocess

_OUTSIDE = Finding(
    "outside-environ",
    "the code has run without the `flux` and FLUX_URI of the test's instance",
    "run the code inside `with flux_instance.environ():`, or pass env=flux_instance.env to its process; a fixture "
    "of wider scope needs that, as does a test with flux_environ = no or with an instance from start()",
)
_NO_URI = _OUTSIDE._replace(fact="the code has run without the FLUX_URI of the test's instance")
_NO_SOCKET = _OUTSIDE._replace(fact="the code has tried to connect without the address of the test's instance")
_EXITED = Finding(_OUTSIDE.code, "the code has used the socket of an instance that has exited")
_OF_GUEST = Finding(
    "no-flux-uri",
    "the code needs FLUX_URI, which a login node lacks, and so does the environment of a guest",
    "let Flux find the instance, as flux.Flux() does; if the code only runs in allocations, use role='owner'",
)
_PASS_THE_ENVIRON = "pass env=flux_instance.env to the process, or keep PATH and FLUX_URI in its own environment"
_INSTALL_BINDINGS = f"without an installed Flux, {install_command()}; a program must keep the instance's PYTHONPATH"
_NO_BINDINGS = Finding(
    "no-bindings",
    "Flux's Python bindings cannot be imported",
    "import flux inside `with flux_instance.environ():`, or pass --flux-bindings; without an installed Flux, both "
    f"need {install_command()}",
)
# --flux-bindings affects only pytest's own process.
_NO_BINDINGS_IN_PROGRAM = _NO_BINDINGS._replace(
    remedy="run the program inside `with flux_instance.environ():`; without an installed Flux, that needs "
    f"{install_command()}"
)
_BLOCKED_BINDINGS = Finding(
    "blocked-bindings",
    "A guest cannot use the bindings of an installed Flux, which would connect to the real cluster",
    "if a program has found them before ours, keep the first entries of the PYTHONPATH that the instance has set",
    is_guess=True,
)
_STREAM_PATH = r"(/dev/std(in|out|err)|(/dev|/proc/self)/fd/[012])\b"
_STREAM_IS_SOCKET = Finding(
    "flux-pitfall",
    "the standard streams of a task are sockets, so it cannot open a path such as /dev/stderr; use the descriptor "
    "itself, as in `>&2`",
)
_OF_AN_INSTANCE = r".*/((local|owner)-\d+|flux-proxy-[^/]*/local)"
"""The socket of a rank or a proxy. If that is missing, the code had an instance, which has since exited."""
_OF_MESSAGES = {
    r"Unable to connect to Flux: broker socket \S*/run/flux/local ": _OUTSIDE,
    rf"Unable to connect to Flux: broker socket {_OF_AN_INSTANCE} was": _EXITED,
    r"Unable to connect to Flux: (broker socket|No such file)": _NO_SOCKET,
    # Our guard in environment/login_node.py makes libflux fail in this way.
    r"Unable to connect to Flux: Invalid argument": _BLOCKED_BINDINGS,
    r"in _execute_child\n( .*\n)*FileNotFoundError: .*: 'flux'$": _OUTSIDE,
    r"^KeyError: 'FLUX_URI'$": _NO_URI,
    r": flux: (command )?not found$|: command not found: flux$": _OUTSIDE,
    r"^(ModuleNotFoundError: No module named 'flux'|ImportError: libflux-core\.so)": _NO_BINDINGS_IN_PROGRAM,
    rf"{_STREAM_PATH}.*No such device or address|No such device or address.*{_STREAM_PATH}": _STREAM_IS_SOCKET,
}
_NOT_FOUND = 127
_LONGEST = 300
_MOST_LINES = 1000
_BUGS = (ArithmeticError, AssertionError, AttributeError, LookupError, NameError, TypeError, ValueError)
"""Exceptions that code rarely expects, unlike those of a command or connection that it retries."""


def has_ended_wait(error: BaseException) -> bool:
    """Whether an error says that something has not happened in time. Many libraries have their own class for it."""
    names = [kind.__name__ for each in chain_of(error) for kind in type(each).__mro__]
    modules = [frame.f_globals.get("__name__") for frame, _ in walk_tb(error.__traceback__)]
    is_timeout = any("Timeout" in name or name == "Empty" for name in names) or modules[-3:].count("pytest_timeout")
    return bool(is_timeout) or isinstance(error, (ClockError, NothingDue))


def find(error: BaseException | None, stderr: str) -> Iterator[Finding]:
    """Examine the error of a test, and its causes. ``stderr`` is what pytest has captured."""
    for each in chain_of(error):
        if isinstance(each, FileNotFoundError) and _is_of_program(each):
            if each.filename == "flux":
                yield _OUTSIDE
            elif advice := suggest_words(str(each.filename)):
                yield Finding("unsplit-command", advice)
        elif isinstance(each, KeyError) and each.args == ("FLUX_URI",):
            yield _NO_URI
        elif lacks_bindings(each):
            yield _NO_BINDINGS
        elif isinstance(each, subprocess.CalledProcessError):
            # pytest shows the stderr that it has captured, and the text of a ProgramFailed includes the output.
            output = each.stderr or (each.stderr is None and stderr) or each.stdout or ""
            is_shown = output is stderr or isinstance(each, ProgramFailed)
            yield from of_program(each.cmd, each.returncode, output, in_full=not is_shown)
        elif type(each) in (TimeoutError, subprocess.TimeoutExpired) and was_moving_clock(each):
            fact = "the timeout has expired inside follow(), where it counts the virtual run time of jobs"
            yield Finding("virtual-timeout", fact, is_guess=True)
        elif isinstance(each, OSError) and (known := _recognize(str(each.strerror))):
            yield known


def fit_to_environ(
    found: Iterable[Finding], error: BaseException | None, instances: Collection[FluxInstance]
) -> Iterator[Finding]:
    """Do not advise environ() where it cannot help: inside such a block, or to a guest who needs FLUX_URI."""
    is_inside = isinstance(error, ProgramFailed) or environ_blocks.is_inside(chain_of(error))
    is_guest = {instance.settings.role for instance in instances} == {"guest"}
    for each in found:
        is_of_guest = is_guest and each.fact == _NO_URI.fact
        if is_of_guest:
            yield _OF_GUEST._replace(is_blamed=each.is_blamed)
        if is_inside and each.fact == _OUTSIDE.fact:
            # The code has replaced the environment of its process.
            yield each._replace(remedy=_PASS_THE_ENVIRON)
        elif is_inside and each.code == _NO_BINDINGS.code:
            yield each._replace(remedy=_INSTALL_BINDINGS)
        elif each.code != _OUTSIDE.code or not (is_inside or is_of_guest or each.fact == _EXITED.fact):
            yield each


def _is_of_program(error: BaseException) -> bool:
    """Whether starting a program has raised an error. ``FluxInstance.run`` drops the frames of subprocess."""
    codes = [frame.f_code for frame, _ in walk_tb(error.__traceback__)]
    return any(code.co_name == "_execute_child" or code is FluxInstance.run.__code__ for code in codes)


def listed_by(error: BaseException | None) -> list[Finding]:
    """The findings that the text of one of our errors contains."""
    if isinstance(error, ProgramFailed):
        return [of_failed_program(error.cmd, error.returncode, "")]
    return getattr(error, "_findings", []) if isinstance(error, JobFailed) else []


def of_log(records: Iterable[logging.LogRecord]) -> Iterator[Finding]:
    """Libraries catch the exceptions of callbacks and tasks, and only log them."""
    for record in records:
        arguments = record.args.values() if isinstance(record.args, Mapping) else record.args
        values = (*(record.exc_info or ()), record.msg, *(arguments or ()))
        error = next((value for value in values if isinstance(value, BaseException)), None)
        if error is not None and record.levelno >= logging.WARNING:
            fact = f"logger {record.name!r} has recorded {describe(error)}"
            yield Finding("exception-logged", fact, when=record.created, is_guess=not isinstance(error, _BUGS))


def of_program(command: object, code: int, stderr: str | bytes, *, in_full: bool = False) -> Iterator[Finding]:
    """The findings about a program that has failed. They quote its last line, or its stderr ``in_full``."""
    text = (stderr.decode(errors="replace") if isinstance(stderr, bytes) else str(stderr)).strip()
    failure = of_failed_program(command, code, text)
    if in_full and "\n" in text:
        lines = [line[:_LONGEST] for line in text.splitlines()[-_MOST_LINES:]]
        failure = failure._replace(fact="\n".join([f"{of_failed_program(command, code, '').fact}:", *lines]))
    # Real brokers do not record their rejections.
    if remedy := remedy_for_rejection(text):
        failure = failure._replace(code="rejected-submission", remedy=remedy, is_guess=False)
    yield failure
    if known := _recognize(text):
        yield known
    elif code == _NOT_FOUND and re.search(r"\d\s?: flux\s?: [^:]*$", text):
        # The shell has translated its message.
        yield _OUTSIDE


def _recognize(text: str) -> Finding | None:
    return next((each for pattern, each in _OF_MESSAGES.items() if re.search(pattern, text, re.MULTILINE)), None)


def find_pitfall(text: str) -> Finding | None:
    """Explain a job's error message if it is due to the way in which Flux runs tasks."""
    return _STREAM_IS_SOCKET if _recognize(text) is _STREAM_IS_SOCKET else None


def remedy_for_rejection(message: str) -> str:
    """The remedy for a submission that Flux has rejected with ``message``; empty if the message says it all."""
    if "invalid Flux standard duration" in message:
        return "write a duration as one number with a unit, such as 3h or 90m, not 03:00:00"
    return ""


def find_thread_exception(stderr: str) -> str:
    """The exception of the first thread that has died, according to the stderr of a Python program."""
    found = re.search(r"^Exception in thread .*\nTraceback .*\n(?: .*\n)+(.+)", stderr, re.MULTILINE)
    return found[1][:_LONGEST] if found else ""


def of_our_own(error: BaseException) -> Finding:
    """The trace of an error in our watch or search."""
    return Finding("internal-error", f"pytest-flux could not examine the test: {describe(error)}")
