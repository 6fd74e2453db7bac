"""Hide variables from a test suite for as long as its code can run, which is longer than the session.

Threads, exit handlers and destructors run after pytest's last hook. So the ``pytest`` command never gets the
variables back. A program that has called ``pytest.main()`` does, except while the suite's exit handlers run. If that
program is itself a test file, all its exit handlers are the suite's.
"""

from __future__ import annotations

import atexit
from collections.abc import Mapping
from contextlib import ExitStack

import pytest

from pytest_flux.instance import environ_blocks
from pytest_flux.plugin.session.caller import is_program_a_test_file, is_pytest_the_program


def hide(config: pytest.Config, values: Mapping[str, str | None]) -> None:
    """Give variables these values outside ``environ()`` blocks. None unsets a variable."""
    give_back = environ_blocks.override(values)
    if is_pytest_the_program():
        return
    # Exit handlers run in reverse order, so these two surround the ones that are registered during the session.
    at_exit = ExitStack()
    if not is_program_a_test_file(config):
        atexit.register(at_exit.close)

    def end_session() -> None:
        give_back()
        atexit.register(lambda: at_exit.callback(environ_blocks.override(values)))

    config.add_cleanup(end_session)
