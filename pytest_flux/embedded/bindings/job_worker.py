"""Run plugins that complete or check jobspecs. Each line of stdin has one job, and gets one line of JSON in reply.

Some plugins are part of flux-core (``flux.job.validator``, ``flux.job.frobnicator``). Users can add others. As in
flux-core, the broker's workers and the commands `flux job-validator` and `flux job-frobnicator` are one program, so
a plugin that works in one works in the other.
"""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Iterator
from functools import partial
from importlib import import_module
from typing import Any, NoReturn

from pytest_flux.system.unpatched import os

_DEFAULT_URGENCY = 16
_KEYS = ("jobspec", "userid", "urgency", "flags")


def main(kind: str, arguments: list[str]) -> None:
    """Answer each line of stdin, and exit. ``arguments`` are the names and options of the plugins."""
    run = {"validator": _validate, "frobnicator": _frobnicate}[kind]
    import_module("flux.util").CLIMain(_logger(kind))(partial(run, arguments))


def _validate(arguments: list[str]) -> None:
    validator = import_module("flux.job.validator").JobValidator(arguments)
    is_jobspec_only = _start("validator", validator)
    has_rejected = False
    # The flags of a bare jobspec are None here and 0 for a frobnicator, as in flux-core.
    for job in _read_jobs(is_jobspec_only=is_jobspec_only, flags=None):
        result = validator.validate(job)
        has_rejected = has_rejected or not result.success
        print(result, flush=True)
    sys.exit(int(is_jobspec_only and has_rejected))


def _frobnicate(arguments: list[str]) -> None:
    frobnicator = import_module("flux.job.frobnicator").JobFrobnicator(arguments)
    for job in _read_jobs(is_jobspec_only=_start("frobnicator", frobnicator), flags=0):
        if missing := [key for key in _KEYS if key not in job]:
            _fail("frobnicator", f"missing key {missing[0]} in input")
        print(json.dumps(_complete(frobnicator, job)), flush=True)


def _complete(frobnicator: Any, job: dict[str, Any]) -> dict[str, Any]:
    try:
        jobspec = import_module("flux.job").Jobspec(**job["jobspec"])
    except Exception as error:  # noqa: BLE001 - the input may have any form
        return {"errnum": 1, "errstr": f"invalid jobspec: {error}"}
    try:
        # This method names its last two parameters the other way round, but plugins get them in this order.
        frobnicator.frob(jobspec, job["userid"], job["urgency"], job["flags"])
    except Exception as error:  # noqa: BLE001 - a plugin may raise anything
        return {"errnum": 1, "errstr": str(error)}
    return {"errnum": 0, "data": jobspec.jobspec}


def _start(kind: str, stack: Any) -> bool:
    """Load the plugins of a JobValidator or JobFrobnicator. Return whether the input has bare jobspecs."""
    parser = stack.parser
    parser.prog = f"flux-job-{kind}"
    parser.add_argument("--jobspec-only", action="store_true", help="read a jobspec from each line, not a job")
    parser.add_argument("--list-plugins", action="store_true", help="list the available plugins")
    options, _ = parser.parse_known_args(stack.remaining_args)
    if options.list_plugins:
        print("Available plugins:")
        for name, plugin in stack.plugins.items():
            summary = (plugin.__doc__ or "").partition("\n")[0]
            print(f"{name:<20}  {summary}")
        sys.exit(0)
    # Only now, so that the help includes the options that the plugins add.
    parser.add_argument("-h", "--help", action="help", help="show this help")
    try:
        stack.start()
    except ValueError as error:
        _fail(kind, str(error))
    return bool(options.jobspec_only)


def _read_jobs(*, is_jobspec_only: bool, flags: int | None) -> Iterator[Any]:
    for line in sys.stdin.buffer:
        value = json.loads(line.decode(errors="surrogateescape"))
        if is_jobspec_only:
            value = {"jobspec": value, "userid": os.getuid(), "urgency": _DEFAULT_URGENCY, "flags": flags}
        yield value


def _fail(kind: str, message: str) -> NoReturn:
    _logger(kind).critical(message)
    sys.exit(1)


def _logger(kind: str) -> logging.Logger:
    return logging.getLogger(f"flux-job-{kind}")
