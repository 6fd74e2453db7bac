"""Command lines of commands that are Python programs in Flux: argparse's rules and messages, without argparse.

Mistakes end with exit code 2, ``--help`` prints to stdout, and errors are logged as ``flux-NAME: ERROR: TEXT``.
Options can be abbreviated only at a site that declares an older release.

Why not argparse itself: importing it and creating one parser takes 1.4 times as long as starting Python, and tools
run `flux submit` and `flux jobs` in loops. Its messages also change between Python versions. The option tables are
shared with the commands that follow getopt's rules, and generate the manual pages and shell completion.
"""

from __future__ import annotations

import errno
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence

from pytest_flux.client import Flux
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.commands.command import Command, CommandError, Context, reason
from pytest_flux.environment import site_environ, site_options
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.options import Option, OptionExit, OptionParser, Options

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Run


Rewrite = tuple[str, Callable[[str], str]]


def _looks_like_option(word: str) -> bool:
    """Whether argparse treats a word as an option: it begins with a dash, has no spaces, and is not a number."""
    return len(word) > 1 and word[0] == "-" and " " not in word and not word[1:].replace(".", "", 1).isdigit()


class ArgumentParser(OptionParser):
    """Parses as argparse does in Flux. An option in ``rewrites`` is replaced by another one, with a new argument."""

    def __init__(
        self,
        program: str,
        table: Sequence[Option],
        usage: str,
        *,
        permute: bool = False,
        rewrites: Mapping[str, Rewrite] | None = None,
    ) -> None:
        super().__init__(program, table, usage, width=32, permute=permute)
        self._rewrites = rewrites or {}
        self._by_name = {option.name: option for option in self.table if option.name}
        self._abbreviates = not site_environ.has(changes.NO_ABBREVIATIONS)

    def parse(self, argv: Sequence[str]) -> Options:
        """Read a command line. Raises OptionExit."""
        return super().parse(list(self._attach_optional(argv)))

    def _attach_optional(self, argv: Sequence[str]) -> Iterator[str]:
        """Yield the words of a command line. Join an optional argument with the option before it."""
        words = iter(range(len(argv)))
        for index in words:
            word = self._spell_out(argv[index])
            if word == "--" or (not self.permute and self._is_argument(word)):
                self._check_arguments(argv[index:])
                yield from argv[index:]
                return
            option = self._option_of(word)
            following = argv[index + 1] if index + 1 < len(argv) else None
            if option is None or following is None or not option.argument:
                yield word
            elif not option.optional:
                self._check_next_word(option, word, following)
                yield word
                yield argv[next(words)]
            elif not self._is_argument(following):
                yield word
            else:
                if len(word) > 2 and word[1] != "-":
                    yield word[:-1]
                yield f"--{option.name}={argv[next(words)]}"

    def _check_next_word(self, option: Option, word: str, following: str) -> None:
        """Raise OptionExit if the option in ``word`` cannot take the following word as its argument."""
        if not self._is_argument(following):
            raise self.invalid(option.name, "expected one argument")

    def _spell_out(self, word: str) -> str:
        """Replace an abbreviated option by its full name. Raises OptionExit if it is ambiguous."""
        meant = self._meanings(word) if self._abbreviates else []
        if len(meant) > 1:
            raise self.usage_error(f"ambiguous option: {word} could match {', '.join(meant)}")
        _, equals, attached = word.partition("=")
        return meant[0] + equals + attached if meant else word

    def _meanings(self, word: str) -> list[str]:
        """Return the long options that a word names or abbreviates in the site's release."""
        given = word.partition("=")[0]
        if not given.startswith("--") or given == "--":
            return []
        names = [f"--{name}" for name, option in self._by_name.items() if not option.exact]
        if self.program in site_options.PROGRAMS:
            names = [name for name in names if not site_options.lacks(name)]
        return [given] if given in names else [name for name in names if name.startswith(given)]

    def _check_arguments(self, words: Sequence[str]) -> None:
        """Report ambiguous words in a job's command: argparse looks for abbreviations in all words before ``--``."""
        if not self._abbreviates:
            return
        for word in words:
            if word == "--":
                break
            if len(self._meanings(word)) > 1:
                # Pedantic mode does not fail, because argparse ignores such a word if the site has a recent Python.
                pedantic.mention("arguments that resemble options", word=word, version=site_environ.version())

    def _option_of(self, word: str) -> Option | None:
        """Return the option that a word consists of; None if the word also contains the option's argument."""
        if word.startswith("--"):
            return self._by_name.get(word[2:])
        if len(word) < 2 or word[0] != "-":
            return None
        # ``-abc`` means ``-a -b -c``: return the last option. Return None if an earlier option takes an argument,
        # because the rest of the word is that argument.
        found = [next((option for option in self.table if option.key == key), None) for key in word[1:]]
        return None if any(option is None or option.argument for option in found[:-1]) else found[-1]

    def _is_argument(self, word: str) -> bool:
        if super()._is_argument(word):
            return True
        is_known = word[2:].partition("=")[0] in self._by_name if word[:2] == "--" else self._option_of(word[:2])
        return not is_known and not _looks_like_option(word)

    def usage_error(self, text: str) -> OptionExit:
        """Return the error for a mistake on the command line."""
        return OptionExit(2, f"usage: {self.program} {self.usage}\n{self.program}: error: {text}\n")

    def invalid(self, name: str, text: str) -> OptionExit:
        """Return the error for a mistake in the argument of an option."""
        key = self._by_name[name].key
        return self.usage_error(f"argument {f'-{key}/' if key else ''}--{name}: {text}")

    def _find_long(self, name: str) -> Option | None:
        return self._by_name.get(name)

    def _found(self, option: Option, value: str | None, options: Options) -> None:
        if option.name == "help" and not option.argument:
            sys.stdout.write(self.help())
            raise OptionExit(0, "")
        if self.program in site_options.PROGRAMS:
            scheme = (value or "").partition(":")[0]
            try:
                site_options.check((f"--{option.name}", f"--{option.name}={scheme}"))
            except FluxError as error:
                raise self.usage_error(reason(error)) from None
        if option.name in self._rewrites:
            name, change = self._rewrites[option.name]
            option = self._by_name[name]
            value = change(value or "") if option.argument else None
        options.add(option, value)

    def _next_word(self, word: str, words: Iterator[str]) -> str:
        value = next(words, None)
        if value is None:
            option = self._option_of(word)
            raise self.invalid(option.name, "expected one argument") if option else self._unrecognized(word)
        return value

    def _parse_long(self, word: str, words: Iterator[str], options: Options) -> None:
        name, equals, attached = word[2:].partition("=")
        option = self._by_name.get(name)
        if option is not None and equals and not option.argument:
            raise self.invalid(name, f"ignored explicit argument {attached!r}")
        super()._parse_long(word, words, options)

    def _parse_short(self, word: str, words: Iterator[str], options: Options) -> None:
        option = self._option_of(word[:2])
        if option is None or word[2:3] != "=":
            super()._parse_short(word, words, options)
            return
        # argparse reads ``-n=4`` as ``-n4``. (getopt, in commands written in C, would pass on ``=4``.)
        if not option.argument:
            raise self.invalid(option.name, f"ignored explicit argument {word[3:]!r}")
        self._found(option, word[3:], options)

    def _unrecognized(self, what: str) -> OptionExit:
        refusal = self.unrecognized(what)
        given = what.partition("=")[0]
        if meant := [name for name in self._meanings(what) if not self._by_name[name[2:]].hidden]:
            release = changes.NO_ABBREVIATIONS.since
            refusal.text += f"{given} is {' or '.join(meant)}: flux-core {release} and newer reject abbreviations\n"
        return refusal

    def unrecognized(self, what: str) -> OptionExit:
        """Return the error for arguments that the command does not know."""
        # Like argparse, begin the error with the command's name, without the subcommand.
        whole = self.program.split(" ")[0]
        who = whole if "-" in whole else self.program
        return OptionExit(2, f"usage: {self.program} {self.usage}\n{who}: error: unrecognized arguments: {what}\n")


class ArgumentCommand(Command):
    """A command that is a Python program in Flux. A ValueError in ``run`` is reported like a CommandError."""

    __slots__ = ("rewrites",)
    parser_class = ArgumentParser

    def __init__(
        self,
        program: str,
        run: Run | None = None,
        *,
        rewrites: Mapping[str, Rewrite] | None = None,
        usage: str = "[OPTIONS]",
        summary: str = "",
        options: Sequence[Option] = (),
        subcommands: Sequence[Command] = (),
        permute: bool = True,
        log_name: str = "",
    ) -> None:
        super().__init__(
            program,
            None if run is None else _refusing(run),
            usage=usage,
            summary=summary,
            options=options,
            subcommands=subcommands,
            prefix=log_name,
            permute=permute and not subcommands,
        )
        self.prefix += ": ERROR"
        self.rewrites = rewrites

    def parser(self) -> ArgumentParser:
        """Return a parser of the command's options."""
        usage = self.usage
        if self.subcommands:
            usage = "[-h] {" + ",".join(command.name for command in self.subcommands) + "} ..."
        return self.parser_class(self.program, self._table(), usage, permute=self.permute, rewrites=self.rewrites)

    def _table(self) -> Sequence[Option]:
        heading = (Option("", usage=self.summary, group=-1),) if self.summary else ()
        return (*heading, *self.options)

    def parse(self, argv: Sequence[str]) -> Options:
        """Read a command line. Raises OptionExit, CommandError."""
        try:
            options = super().parse(argv)
        except ValueError as error:
            raise CommandError(str(error)) from None
        if surplus := self._surplus(options.arguments):
            raise self.parser().unrecognized(" ".join(surplus))
        return options

    def _surplus(self, words: list[str]) -> list[str]:
        """Return the surplus arguments. The usage ``[OPTIONS] [QUEUE]`` allows one, ``[ID ...]`` any number."""
        if self.subcommands or "..." in self.usage:
            return []
        return words[len(self.usage.replace("[OPTIONS]", "").split()) :]

    def subcommand_error(self, subcommand: str | None) -> str:
        """Return argparse's error message for an unknown or missing subcommand."""
        if subcommand is None:
            return "the following arguments are required: subcommand"
        known = ", ".join(repr(command.name) for command in self.subcommands)
        return f"argument subcommand: invalid choice: {subcommand!r} (choose from {known})"


def _refusing(run: Run) -> Run:
    def refuse(options: Options, context: Context) -> int:
        try:
            return run(options, context)
        except ValueError as error:
            raise CommandError(str(error)) from None
        except OSError as error:
            if isinstance(error, FluxError) or not error.filename:
                raise
            raise CommandError(f"{error.strerror}: '{error.filename}'") from None

    return refuse


def connect() -> Flux:
    """Connect to the instance. Raises CommandError with the error message that Flux's Python programs print."""
    try:
        return Flux()
    except OSError as error:
        text = error.strerror
        if error.errno == errno.ENOENT:
            text = f"broker socket {str(error.filename).removeprefix('local://')} was not found"
        raise CommandError(f"Unable to connect to Flux: {text}") from None


def warn(context: Context, text: str, level: str = "WARNING") -> None:
    """Write a warning or another message that is not an error to stderr."""
    sys.stderr.write(f"{context.command.prefix.removesuffix(': ERROR')}: {level}: {text}\n")
