"""Whether the process ends with this session, or continues in a program that has called ``pytest.main()``."""

from __future__ import annotations

import sys
from fnmatch import fnmatch
from traceback import walk_stack

import pytest

from pytest_flux import _host
from pytest_flux.plugin.session import pytest_private
from pytest_flux.system.unpatched import os


def is_pytest_the_program() -> bool:
    """Whether this is the ``pytest`` command or a worker of pytest-xdist. Call it from a hook, in the main thread."""
    is_called = any(frame.f_code is pytest.main.__code__ for frame, _ in walk_stack(None))
    return not is_called and not _host.is_nested()


def is_program_a_test_file(config: pytest.Config) -> bool:
    """Whether the script that has called ``pytest.main()`` is among the files that pytest may collect."""
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    if script is None or _host.is_nested():
        return False
    if any(fnmatch(os.path.basename(script), os.path.basename(each)) for each in config.getini("python_files")):
        return True
    paths = [config.invocation_params.dir / word.partition("::")[0] for word in pytest_private.early_paths(config)]
    return os.path.realpath(script) in map(os.path.realpath, paths)
