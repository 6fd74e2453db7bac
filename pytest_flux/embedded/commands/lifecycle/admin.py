"""`flux admin`: commands that run when the instance ends, and around each job."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.arguments import ArgumentCommand
from pytest_flux.embedded.commands.command import COLOR, Context
from pytest_flux.embedded.commands.lifecycle.system_scripts import system_scripts
from pytest_flux.embedded.text_file import read_stdin
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.text import numbered_lines

if TYPE_CHECKING:
    from pytest_flux.protocol.options import Options


def cleanup_push(options: Options, context: Context) -> int:
    """Register a command, or each line of stdin, to run after the initial program.

    If this subcommand is used several times, the commands that were registered last run first.
    """
    lines = [" ".join(options.arguments)] if options.arguments else [line for _, line in numbered_lines(read_stdin())]
    with context.open() as flux:
        # The broker runs the last registered command first, so register the lines in reverse order.
        flux.rpc("runat.push", {"name": "cleanup", "commands": lines[::-1]}).get()
    return 0


COMMANDS = (
    ArgumentCommand(
        "flux-admin",
        summary="Commands for administrators",
        subcommands=(
            ArgumentCommand(
                "flux-admin cleanup-push",
                cleanup_push,
                usage="[COMMAND...]",
                summary="Run COMMAND, or each line of standard input, after the initial program exits",
                permute=False,
            ),
            ArgumentCommand(
                "flux-admin system-scripts",
                system_scripts,
                summary="Show the prolog, the epilog and housekeeping",
                options=(Option("verbose", "v", usage="Also list scripts that are not configured to run"), COLOR),
            ),
        ),
    ),
)
