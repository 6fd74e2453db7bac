"""The rules by which the five submission commands parse their lines, where they differ from plain argparse."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Callable, Sequence

from pytest_flux.embedded.commands.arguments import ArgumentCommand, ArgumentParser
from pytest_flux.embedded.commands.submit.request import OWN_RESOURCES, REWRITES
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Context, Run
    from pytest_flux.protocol.options import Option, Options


class SubmissionParser(ArgumentParser):
    """Stops at the job's command, and keeps a ``--`` before it: each command treats that in its own way."""

    def parse(self, argv: Sequence[str]) -> Options:
        """Read a command line. Raises OptionExit."""
        options = super().parse(argv)
        if options.has_separator:
            options.arguments.insert(0, "--")
        return options

    def _check_next_word(self, option: Option, word: str, following: str) -> None:
        super()._check_next_word(option, word, following)
        # flux-core looks for the job's command first, and assumes that a bundle contains its value (cli/argparse.py).
        if len(word) > 2 and word[1] != "-" and site_environ.has(changes.BUNDLES_NEED_VALUES):
            refusal = self.invalid(option.name, "expected one argument")
            refusal.text += (
                f"write {word[:-1]} -{option.key} {shlex.quote(following)}: since flux-core "
                f"{changes.BUNDLES_NEED_VALUES.since}, the bundle {word} takes no value from the next word\n"
            )
            raise refusal


class SubmissionCommand(ArgumentCommand):
    """A command that submits jobs.

    ``check`` rejects the arguments that flux-core converts while it parses, and so even with ``--help``.
    """

    __slots__ = ()
    parser_class = SubmissionParser

    def __init__(
        self,
        program: str,
        run: Run,
        *,
        usage: str,
        summary: str,
        options: Sequence[Option],
        check: Callable[[Options, Context], None] | None = None,
    ) -> None:
        def inform_or_run(given: Options, context: Context) -> int:
            if not given.has("help") and not given.has("list-plugins"):
                return run(given, context)
            if check is not None:
                check(given, context)
            if given.has("help"):
                _check_help_topic(given.get("help"))
                sys.stdout.write(self.parser().help())
            else:
                print("Options provided by plugins:", *(f"  --{name}" for name in OWN_RESOURCES), sep="\n")
            return 0

        super().__init__(
            program, inform_or_run, usage=usage, summary=summary, options=options, permute=False, rewrites=REWRITES
        )

    def _table(self) -> Sequence[Option]:
        if site_environ.has(changes.HELP_TOPICS):
            return super()._table()
        # The parser then adds the usual -h and --help.
        return [option for option in super()._table() if option.name != "help"]


def _check_help_topic(topic: str | None) -> None:
    """Raise ValueError unless the topic is an option of flux-core's own plugin."""
    if topic is not None and topic.removeprefix("--") not in OWN_RESOURCES:
        raise ValueError(f"--help: no such option {topic}; for the general help, put --help last")
