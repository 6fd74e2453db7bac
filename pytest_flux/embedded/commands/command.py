"""The common parts of `flux` commands: options, help, errors and the connection to the instance."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Sequence

from pytest_flux.client import Flux
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.options import Option, OptionExit, OptionParser, Options

Run = Callable[[Options, "Context"], int]

COLOR = Option(
    "color",
    "L",
    "WHEN",
    optional=True,
    attached=True,
    usage="Use color: 'always' (if WHEN is omitted), 'never' or 'auto' (default)",
)

last_error = ""
"""The latest error message of this process. If the command then fails, ``flux.py`` records the message."""
last_cause: BaseException | None = None
"""The exception behind that message: by default, the one that was being handled."""


class CommandError(Exception):
    """Ends a command with an error. The text goes to stderr after the command's name; ``status`` is the exit code."""

    def __init__(self, text: str, status: int = 1) -> None:
        super().__init__(text)
        self.status = status


class Command:
    """A command or a subcommand; ``program`` is its full name in Flux's messages (`flux getattr`).

    A command with ``subcommands`` does nothing itself: it runs the subcommand that the user names. The subcommand
    finds its parent's options in ``Context.general``. ``prefix`` is the text before error messages, by default the
    first words of ``program``. A command with ``takes_all`` parses its command line itself. ``nargs`` is the allowed
    number of arguments, or a pair of the smallest and the largest number (None: no limit). If the number is wrong,
    the help text is printed.
    """

    __slots__ = (
        "nargs",
        "options",
        "permute",
        "prefix",
        "program",
        "run",
        "subcommands",
        "summary",
        "takes_all",
        "usage",
    )

    def __init__(
        self,
        program: str,
        run: Run | None = None,
        *,
        nargs: int | tuple[int, int | None] = (0, None),
        usage: str = "[OPTIONS]",
        summary: str = "",
        options: Sequence[Option] = (),
        subcommands: Sequence[Command] = (),
        prefix: str = "",
        permute: bool = False,
        takes_all: bool = False,
    ) -> None:
        self.program = program
        self.takes_all = takes_all
        self.run = run
        self.nargs = (nargs, nargs) if isinstance(nargs, int) else nargs
        self.usage = usage
        self.summary = summary
        self.options = tuple(options)
        self.subcommands = tuple(subcommands)
        self.prefix = prefix or "-".join(
            program.split(" ")[:2] if program.startswith("flux ") else program.split()[:1]
        )
        self.permute = permute

    @property
    def name(self) -> str:
        """Return the last word of the full name."""
        return self.program.split(" ")[-1].removeprefix("flux-")

    def parser(self) -> OptionParser:
        """Return a parser of the command's options. Its help text describes the whole command."""
        heading = (Option("", usage=self.summary, group=-1),) if self.summary else ()
        if not self.subcommands:
            return OptionParser(self.program, (*heading, *self.options), self.usage, permute=self.permute)
        return _GroupParser(self.program, (*heading, *self.options), self.subcommands)

    def parse(self, argv: Sequence[str]) -> Options:
        """Read a command line. Raises OptionExit."""
        if not self.takes_all:
            return self.parser().parse(argv)
        options = Options(self.program, ())
        options.arguments.extend(argv)
        return options

    def subcommand_error(self, subcommand: str | None) -> str:
        """Return the error message for an unknown or missing subcommand."""
        return "missing subcommand" if subcommand is None else f"Unknown subcommand: {subcommand}"

    def accepts(self, count: int) -> bool:
        """Whether the command allows this number of arguments."""
        least, most = self.nargs
        return least <= count and (most is None or count <= most)

    def usage_error(self) -> OptionExit:
        """Return the error for a wrong number of arguments. Its message is the help text."""
        return OptionExit(1, self.parser().help())


class _GroupParser(OptionParser):
    """The parser of a command with subcommands. Its help text shows how to call each of them."""

    def __init__(self, program: str, table: Sequence[Option], subcommands: Sequence[Command]) -> None:
        super().__init__(program, table)
        self._usages = [f"{command.program} {command.usage}" for command in subcommands]

    def help(self) -> str:
        """Return the text of ``--help``."""
        lines = [f"{'or' if number else 'Usage':>5}: {usage}" for number, usage in enumerate(self._usages)]
        return "\n".join(lines) + "\n" + super().help().partition("\n")[2]


class Context:
    """The context of a command: the command itself, and the options of its parent command."""

    __slots__ = ("command", "has_submitted", "parent")

    def __init__(self, command: Command, parent: Options | None = None) -> None:
        self.command = command
        self.parent = parent
        self.has_submitted = False

    @property
    def general(self) -> Options:
        """Return the options of the parent command, for a subcommand."""
        assert self.parent is not None
        return self.parent

    def open(self, uri: str | None = None, error_message: str = "flux_open") -> Flux:
        """Connect to the instance. Raises CommandError if that fails."""
        try:
            return Flux(uri)
        except OSError as error:
            raise CommandError(f"{error_message}: {error.strerror} ({error.filename})") from None
        except ValueError as error:
            raise CommandError(f"{error_message}: {error}") from None

    def log(self, text: str) -> None:
        """Write a message to stderr, after the command's name. It is the reason if the command then fails."""
        print_error(f"{self.command.prefix}: {text}\n")

    def inform(self, text: str) -> None:
        """Like :meth:`log`, for a message that is no error of the command, such as the result of a job."""
        sys.stderr.write(f"{self.command.prefix}: {text}\n")


def print_error(text: str) -> None:
    """Write an error of the command itself to stderr."""
    if text:
        note_error(text)
        sys.stderr.write(text)


def note_error(text: str, cause: BaseException | None = None) -> None:
    """Set the error to record. Pass "" after a rejected submission, which has a record of its own."""
    global last_error, last_cause
    last_error, last_cause = text, cause or sys.exc_info()[1]


def explain(fact: str, code: str = "flux-pitfall") -> None:
    """As ``findings/pitfalls.py:explain``, for commands that must start without the modules of findings."""
    from pytest_flux.findings import pitfalls

    pitfalls.explain(fact, code)


def run_command(command: Command, argv: Sequence[str], parent: Options | None = None) -> int:
    """Run a command with its arguments, report its errors, return its exit code."""
    context = Context(command, parent)
    try:
        options = command.parse(argv)
        if command.subcommands:
            return run_command(_choose(command, options), options.arguments[1:], options)
        assert command.run is not None
        if not command.accepts(len(options.arguments)):
            raise command.usage_error()
        return command.run(options, context)
    except OptionExit as end:
        print_error(end.text)
        if end.status:
            _note_rejection(context, argv, end.text)
        return end.status
    except CommandError as error:
        context.log(str(error))
        _note_rejection(context, argv, str(error))
        return error.status
    except FluxError as error:
        context.log(reason(error))
        _note_rejection(context, argv, reason(error))
        if context.has_submitted and error.errnum != errno.ENOSYS:
            # The broker has recorded its rejection.
            note_error("")
    except ProtocolError as error:
        # The response has an unexpected form, for example because a key holds no eventlog.
        context.log(str(error))
    except OSError as error:
        if isinstance(error, BrokenPipeError) and error.filename is None:
            # The reader of stdout has closed it. The caller ends the program.
            raise
        # The connection to the broker was lost.
        context.log(": ".join(str(part) for part in (error.filename, error.strerror or error) if part))
    return 1


def _note_rejection(context: Context, argv: Sequence[str], message: str) -> None:
    """Record the error of a submission command whose job has not reached the broker, which records the others."""
    from pytest_flux.embedded.cli_plugins import COMMANDS

    name = context.command.program.removeprefix("flux ")
    if name in COMMANDS and not context.has_submitted:
        from pytest_flux.findings.rejection_log import record_command

        record_command(name, argv, message)
        if "--dry-run" not in argv:
            note_error("")


def _choose(command: Command, options: Options) -> Command:
    if not options.arguments:
        raise command.parser().usage_error(command.subcommand_error(None))
    name = options.arguments[0]
    for subcommand in command.subcommands:
        if subcommand.name == name:
            return subcommand
    raise command.parser().usage_error(command.subcommand_error(name))


def reason(error: OSError) -> str:
    """Return why a request failed: the error text in the response, or else the message for its errno."""
    if isinstance(error, FluxError):
        return error.text or os.strerror(error.errnum)
    if isinstance(error, TimeoutError):
        return os.strerror(errno.ETIMEDOUT)
    return error.strerror or str(error)


class explaining:  # noqa: N801, a context manager, as contextlib.suppress is
    """Report a failed request as ``WHAT: WHY``, where WHY is the error text in the response."""

    __slots__ = ("_what",)

    def __init__(self, what: str) -> None:
        self._what = what

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        if isinstance(error, FluxError):
            raise CommandError(f"{self._what}: {reason(error)}") from None


class naming(explaining):  # noqa: N801
    """Report a failed request as ``WHAT: WHY``, where WHY is the message for the errno, as in many Flux commands."""

    __slots__ = ()

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        if isinstance(error, (FluxError, ProtocolError)):
            errnum = error.errnum if isinstance(error, FluxError) else errno.EPROTO
            raise CommandError(f"{self._what}: {os.strerror(errnum)}") from None


def wants_color(options: Options, context: Context) -> bool:
    """Return whether to print colors, according to ``--color`` and NO_COLOR (no-color.org). Raises OptionExit."""
    default = "never" if os.environ.get("NO_COLOR") else "auto"
    when = options.get("color", default)
    if when is None or when == "always":
        return True
    if when not in ("auto", "never"):
        raise OptionExit(1, f"{context.command.program}: Invalid argument to --color: '{when}'\n")
    return when == "auto" and sys.stdout.isatty()
