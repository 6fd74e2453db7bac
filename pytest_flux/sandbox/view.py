"""The sandbox of a running instance.

Its directory is ``RUNDIR/sandbox``, so it is removed or kept with the rundir. It holds the private files, and the
description from which each call of bubblewrap builds the same view. It is itself hidden in that view.

The sockets and job records of the instance stay writable, so ``check()`` fails after a script has emptied ``/tmp``.
If pyfakefs is active when the first sandbox starts, pytest fails with "could not create numbered dir", so a test must
request ``flux_instance`` before ``fs``.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

from pytest_flux.sandbox import MARKER, MIRROR, STORAGE, read_only
from pytest_flux.sandbox.bubblewrap import find_bubblewrap, make_options, options_for_large_parts
from pytest_flux.sandbox.copies import make_private
from pytest_flux.sandbox.later_mounts import isolating_command, keep_mounted
from pytest_flux.sandbox.mounts import COPIED, EXTENDED, LARGE, PRIVATE, REBUILT, WRITABLE, Mounts, plan_mounts
from pytest_flux.sandbox.owners import make_filter
from pytest_flux.sandbox.policy import Policy, is_within
from pytest_flux.system.unpatched import _thread, open, os, tempfile

_DESCRIPTION, _OPTIONS, _PYTHON = "mounts.json", "options", "python"

_copying = _thread.allocate_lock()
"""The functions of stand-ins call path() from several threads."""


def directory_in(rundir: str) -> str:
    """The directory of the sandbox of the instance in ``rundir``."""
    return os.path.join(os.path.realpath(rundir), "sandbox")


def create_sandbox(rundir: str, policy: Policy) -> Sandbox:
    """Fill the empty directory of a new sandbox. Raises SandboxError and OSError.

    The automounted directories that it needs stay mounted until this process, the supervisor, exits.
    """
    command = isolating_command(find_bubblewrap(os.environ))
    directory, rundir = directory_in(rundir), os.path.abspath(rundir)
    mounts = plan_mounts(policy._replace(writable=(*policy.writable, rundir)), f"{directory}/{STORAGE}")
    mounts.kinds.update(dict.fromkeys([directory, mounts.resolve(f"{rundir}/sandbox")], REBUILT))
    # The user's pytest may itself run in a sandbox.
    mounts.kinds.pop(MARKER, None)
    keep_mounted([*policy.readable, *policy.copied, *map(mounts.outside, mounts.kinds)])
    links, python = {MARKER: directory, mounts.storage: "/"}, None
    programs = mounts.resolve(os.path.dirname(sys.executable))
    if mounts.kind_of(programs.removeprefix(MIRROR)) in (COPIED, LARGE):
        # A stand-in may replace our interpreter in the copy. This name leads to the original, inside and outside.
        prefix = os.path.dirname(os.path.dirname(sys.executable))
        os.symlink(prefix, f"{directory}/{_PYTHON}")
        links[f"{directory}/{_PYTHON}"] = MIRROR + os.path.realpath(prefix)
        python = f"{directory}/{_PYTHON}/{os.path.relpath(sys.executable, prefix)}"
    with open(f"{directory}/{_OPTIONS}", "wb") as binary:
        binary.write(_encode(make_options(mounts, links)))
    with open(f"{directory}/{_DESCRIPTION}", "w", encoding="ascii") as file:
        json.dump({"bubblewrap": command, "mounts": mounts.kinds, "python": python}, file)
    return Sandbox(directory)


def _encode(options: Iterable[str]) -> bytes:
    return b"".join(os.fsencode(word) + b"\0" for word in options)


class Sandbox:
    """The sandbox in ``directory``. Raises OSError if there is none.

    Methods take absolute paths: either those of the sandbox, or results of :meth:`locate`.
    """

    def __init__(self, directory: str) -> None:
        self.directory = directory
        with open(f"{directory}/{_DESCRIPTION}", encoding="ascii") as file:
            description = json.load(file)
        self._bubblewrap: list[str] = description["bubblewrap"]
        self._mounts = Mounts(f"{directory}/{STORAGE}", description["mounts"])
        self.python: str = description.get("python") or sys.executable
        """The interpreter for our own programs, such as `flux` and stand-ins."""

    def locate(self, path: str) -> str:
        """The place at which the processes outside find a file of the sandbox."""
        return self._mounts.outside(self._mounts.resolve(path))

    def make_private(self, path: str) -> None:
        """Copy a file that lies in a large part of a copy, unless it is large itself. Raises SandboxError."""
        with _copying:
            if self.is_in_large_part(path):
                make_private(self.locate(path), self._mounts.storage)

    def is_in_large_part(self, path: str) -> bool:
        """Whether a file belongs to a directory of ``sandbox_copy=``, but has not been copied."""
        real = self._mounts.resolve(path).removeprefix(f"{MIRROR}/")
        return not self.is_private(path) and self._mounts.kind_of(os.path.join("/", real)) in (COPIED, LARGE)

    def is_private(self, path: str) -> bool:
        """Whether a file exists only in the sandbox."""
        return self._mounts.kind_of(self._mounts.resolve(path)) in (PRIVATE, EXTENDED, COPIED)

    def is_writable(self, path: str) -> bool:
        """Whether programs in the sandbox may change a file."""
        return self._mounts.kind_of(self._mounts.resolve(path)) in (PRIVATE, WRITABLE, COPIED)

    def protects(self, place: str) -> bool:
        """Whether jobs cannot change the file at a real path outside."""
        return not is_within(place, self.directory) and self._mounts.kind_of(place) != WRITABLE

    def has_directory(self, path: str) -> bool:
        """Whether a directory exists in the sandbox, if only as the parent of a mount point."""
        prefix = f"{self._mounts.resolve(path)}/"
        return os.path.isdir(self.locate(path)) or any(each.startswith(prefix) for each in self._mounts.kinds)

    def unlock(self, place: str) -> None:
        """Let the test create and remove entries in a directory, given by its real path outside."""
        read_only.unlock(self._mounts.storage, place)

    @contextmanager
    def command(self, cwd: str, *options: str) -> Iterator[tuple[list[str], list[int]]]:
        """Yield the words that run a command in the sandbox, and the descriptors that the process must inherit."""
        # On the command line, the mounts would fill every report that shows the process.
        with open(f"{self.directory}/{_OPTIONS}", "rb") as fixed:
            inputs = {"--args": fixed.read() + _encode(options_for_large_parts(self._mounts))}
        if program := make_filter():
            inputs["--seccomp"] = program
        words, descriptors = [*self._bubblewrap], []
        with ExitStack() as files:
            for option, content in inputs.items():
                file = files.enter_context(tempfile.TemporaryFile(dir=self.directory))
                file.write(content)
                file.flush()
                file.seek(0)
                words += [option, str(file.fileno())]
                descriptors.append(file.fileno())
            yield [*words, "--chdir", self._mounts.resolve(cwd), *options, "--"], descriptors
