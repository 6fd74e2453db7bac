"""Keep stand-ins from changing the real directories that a sandbox replaces.

Two parts of a stand-in can run outside the sandbox, where a job's paths lead to the originals: its function, which
runs in the test's process, and its ``writes=``, if the test has started it with ``subprocess``. ``link_guard.py``
passes the changes that Python code makes on to this module. For the test's own code, see ``existing_files.py``.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from pytest_flux.sandbox.policy import is_within_any, parse_directories
from pytest_flux.sandbox.view import Sandbox
from pytest_flux.system.unpatched import _thread, os


class Originals:
    """The real directories that the values of ``sandbox=`` and ``sandbox_copy=`` name."""

    def __init__(self, sandbox: Sandbox, private: object, copied: Iterable[str]) -> None:
        self.sandbox = sandbox
        self._directories = [os.path.realpath(each) for each in (*parse_directories(private), *copied)]

    def __contains__(self, place: str) -> bool:
        """Whether a real path is in one of them. ``tmp_path`` and the rundir do not count, wherever they are."""
        return is_within_any(place, self._directories) and self.sandbox.protects(place)

    def check_writes(self, name: str, cwd: str, paths: Iterable[str]) -> None:
        """Raise PermissionError if a stand-in that runs outside the sandbox would change an original."""
        for path in paths:
            if (place := os.path.realpath(os.path.join(cwd, path))) in self:
                raise PermissionError(
                    errno.EACCES,
                    f"program({name!r}) was started outside the sandbox, so writes= would change the real {place}; "
                    "start it, or the program that calls it, with flux_instance.run()",
                )

    @contextmanager
    def guarding(self) -> Iterator[None]:
        """In this block, this thread runs the function of a stand-in."""
        _function.originals = self
        try:
            yield
        finally:
            _function.originals = None


class _Function(_thread._local):
    originals: Originals | None = None


_function = _Function()


def check_change(place: str) -> None:
    """Raise PermissionError if the function of a stand-in is about to change an original."""
    if _function.originals is not None and place in _function.originals:
        raise PermissionError(
            errno.EACCES,
            f"the function of a stand-in runs outside the sandbox, and would change the real {place}; "
            "use flux_instance.path(Path(call.cwd, NAME)) to reach the job's file",
        )


def check_program(cwd: str | bytes | None) -> None:
    """Raise PermissionError if the function of a stand-in is about to start a program in an original."""
    if _function.originals is None or cwd is None:
        return
    if (place := os.path.realpath(os.fsdecode(cwd))) in _function.originals:
        raise PermissionError(
            errno.EACCES,
            f"the function of a stand-in runs outside the sandbox, and would start a program in the real {place}; "
            "use flux_instance.run(), or pass cwd=flux_instance.path(call.cwd)",
        )
