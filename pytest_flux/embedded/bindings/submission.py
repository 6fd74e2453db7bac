"""`flux submit`, `run`, `bulksubmit`, `batch` and `alloc` for sites that have submission plugins.

A plugin adds options to flux-core's argparse parser, reads and changes its namespace, and edits a ``Jobspec`` object.
Our own commands have none of these. But `flux-python`, which plugins import anyway, contains flux-core's commands, so
we run those, and add what only embedded instances have: ``--mock``, and the instance's clock for ``--begin-time``.
"""

from __future__ import annotations

import logging
import sys
from datetime import datetime
from importlib import import_module
from typing import Any

from pytest_flux.client.handle import present_time
from pytest_flux.client.jobspec import MOCK_COMMAND, parse_mock, set_mock
from pytest_flux.environment import site_environ
from pytest_flux.environment.site_options import lacks
from pytest_flux.findings.rejection_log import record_command
from pytest_flux.protocol import changes
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import os

_CLASSES = {
    "alloc": "AllocCmd",
    "batch": "BatchCmd",
    "bulksubmit": "BulkSubmitCmd",
    "run": "RunCmd",
    "submit": "SubmitCmd",
}


def main(name: str) -> None:
    """Run the command ``name`` with the arguments in ``sys.argv``, and exit."""
    # `flux run` and `flux alloc` end by executing flux-job, which they look for in FLUX_EXEC_PATH. Keep the user's
    # directories there, because the job inherits the variable.
    others = [place for place in os.environ.get("FLUX_EXEC_PATH", "").split(":") if place not in ("", LIBEXEC)]
    os.environ["FLUX_EXEC_PATH"] = ":".join([LIBEXEC, *others])
    os.environ.setdefault("PYTEST_FLUX_PYTHON", sys.executable)
    util: Any = import_module("flux.util")
    parse_datetime = util.parse_datetime

    def parse_on_clock(text: str, now: datetime | None = None) -> Any:
        return parse_datetime(text, now or datetime.fromtimestamp(present_time()))  # noqa: DTZ006 - as flux-core

    util.parse_datetime = parse_on_clock

    def run() -> None:
        command = getattr(import_module(f"flux.cli.{name}"), _CLASSES[name])(f"flux {name}")
        if name not in ("alloc", "batch"):
            _add_mock_option(command)
        if not site_environ.has(changes.NO_ABBREVIATIONS):
            _allow_abbreviations(command.parser)
        if not site_environ.has(changes.BUNDLES_NEED_VALUES):
            # The bug is in this mode of flux-core's parser, which older releases lack.
            command.parser.posix = False
        _run_and_record(name, command)

    util.CLIMain(logging.getLogger(f"flux-{name}"))(run)


def _run_and_record(name: str, command: Any) -> None:
    """Run the command, and record a submission that it rejects. The broker's rejections arrive as OSError."""
    exit_with_error = command.parser.error

    def error(message: str) -> None:
        record_command(name, sys.argv[1:], message)
        exit_with_error(message)

    command.parser.error = error
    try:
        command.run_command()
    except Exception as failure:
        if not isinstance(failure, OSError) or failure.filename:
            record_command(name, sys.argv[1:], str(failure))
        raise


def _allow_abbreviations(parser: Any) -> None:
    """Make each unique prefix an alias. ``allow_abbrev`` is not enough: Flux finds the command by exact names."""
    parse = parser.parse_args

    def parse_abbreviated(*arguments: Any, **keywords: Any) -> Any:
        # The options of plugins are added just before parsing.
        actions = {name: action for action in parser._actions for name in action.option_strings if not lacks(name)}
        for name, action in actions.items():
            for prefix in (name[:end] for end in range(len("--x"), len(name))):
                if sum(other.startswith(prefix) for other in actions) == 1:
                    parser._option_string_actions[prefix] = action
        return parse(*arguments, **keywords)

    parser.parse_args = parse_abbreviated


def _add_mock_option(command: Any) -> None:
    command.parser.add_argument("--mock", metavar="FSD[,status=N]", help="Simulate a job of this duration")
    create = command.jobspec_create

    def create_mock(arguments: Any) -> Any:
        if arguments.mock is None:
            return create(arguments)
        arguments.command = arguments.command or list(MOCK_COMMAND)
        jobspec = create(arguments)
        set_mock(jobspec.jobspec, **parse_mock(arguments.mock))
        return jobspec

    command.jobspec_create = create_mock
