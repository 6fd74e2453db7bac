"""`flux job-validator` and `flux job-frobnicator`, with which authors try their plugins of job-ingest."""

from __future__ import annotations

import sys

from pytest_flux.embedded.cli_plugins import has_bindings
from pytest_flux.embedded.commands.command import Command, CommandError, Context
from pytest_flux.embedded.commands.programs.env import become_python
from pytest_flux.environment.bindings_remedy import install_command
from pytest_flux.protocol.options import Option, Options
from pytest_flux.system.package import LIBEXEC

_WORKER = f"{LIBEXEC}/job-worker"
_OPTIONS = (
    Option("plugins", "", "LIST", usage="Load these plugins, given by name or path; add --help to see their options"),
    Option("jobspec-only", usage="Read a jobspec from each line, as flux run --dry-run prints it"),
    Option("list-plugins", usage="List the available plugins"),
)


def run_plugins(options: Options, context: Context) -> int:
    """Become the worker that a broker runs for such plugins. It parses the options, because plugins add some."""
    if options.arguments in (["--help"], ["-h"]):
        sys.stdout.write(context.command.parser().help())
        return 0
    if not has_bindings():
        raise CommandError(f"plugins need Flux's Python bindings: {install_command()}")
    raise CommandError(become_python([_WORKER, context.command.name.removeprefix("job-"), *options.arguments]))


COMMANDS = (
    Command(
        "flux job-validator",
        run_plugins,
        summary="Check the job on each line of stdin with validator plugins, and print the result as JSON",
        options=_OPTIONS,
        takes_all=True,
    ),
    Command(
        "flux job-frobnicator",
        run_plugins,
        summary="Modify the job on each line of stdin with frobnicator plugins, and print the result as JSON",
        options=_OPTIONS,
        takes_all=True,
    ),
)
