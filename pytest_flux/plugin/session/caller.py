"""Whether the process ends with this session, or continues in a program that has called ``pytest.main()``."""

from __future__ import annotations

from traceback import walk_stack

import pytest

from pytest_flux import _host


def is_pytest_the_program() -> bool:
    """Whether this is the ``pytest`` command or a worker of pytest-xdist. Call it from a hook, in the main thread."""
    is_called = any(frame.f_code is pytest.main.__code__ for frame, _ in walk_stack(None))
    return not is_called and not _host.is_nested()
