"""Keep the user's coverage measurement out of our commands and brokers.

A .pth file starts coverage in every interpreter that has one of ``VARIABLES``, which takes five times as long as a
`flux` command. The variables must stay in the environment, because jobs inherit it. So:

* The `flux` script starts with ``python -S``, and runs ``IMPORT_SITE``.
* The fork server starts without the variables. Each instance gets its own environment anyway.
* `flux-start` and executed brokers call ``stop_measuring``. We do not write their command lines.

Helpers that run the user's code, such as validators and Python modules, are measured as usual.
"""

from __future__ import annotations

import sys

from pytest_flux.system.unpatched import os

VARIABLES = ("COVERAGE_PROCESS_START", "COVERAGE_PROCESS_CONFIG")

_COVER_SELF = "PYTEST_FLUX_COVER_SELF"

IMPORT_SITE = f"""\
import os, site
if sys.flags.no_site:
    names = () if "{_COVER_SELF}" in os.environ else {VARIABLES}
    hidden = {{name: os.environ.pop(name) for name in names if name in os.environ}}
    site.main()
    os.environ.update(hidden)
"""
"""Python code that does what ``-S`` has skipped. It is text, because our package may not be importable before it."""


def unwanted_variables() -> tuple[str, ...]:
    """The variables to hide from our own programs: none while our own tests measure them."""
    return () if _COVER_SELF in os.environ else VARIABLES


def stop_measuring() -> None:
    """Stop the measurement that a .pth file has started in this process, if any."""
    coverage = sys.modules.get("coverage")
    if coverage and os.environ.keys() & unwanted_variables() and (current := coverage.Coverage.current()):
        current.stop()
