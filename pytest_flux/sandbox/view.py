"""The sandbox of a running instance.

Its directory is ``RUNDIR/sandbox``, so it is removed or kept with the rundir. It holds the private files, and the
description from which each call of bubblewrap builds the same view. It is itself hidden in that view.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager

from pytest_flux.sandbox import MARKER
from pytest_flux.sandbox.bubblewrap import find_bubblewrap, make_options
from pytest_flux.sandbox.later_mounts import isolating_command, keep_mounted
from pytest_flux.sandbox.mounts import EXTENDED, PRIVATE, REBUILT, WRITABLE, Mounts, plan_mounts
from pytest_flux.sandbox.policy import Policy
from pytest_flux.system.unpatched import open, os

_STORAGE, _DESCRIPTION, _OPTIONS = "root", "mounts.json", "options"


def directory_in(rundir: str) -> str:
    """The directory of the sandbox of the instance in ``rundir``."""
    return os.path.join(os.path.realpath(rundir), "sandbox")


def create_sandbox(rundir: str, policy: Policy) -> Sandbox:
    """Fill the empty directory of a new sandbox. Raises SandboxError and OSError.

    The automounted directories that it needs stay mounted until this process, the supervisor, exits.
    """
    command = isolating_command(find_bubblewrap(os.environ))
    directory, rundir = directory_in(rundir), os.path.abspath(rundir)
    mounts = plan_mounts(policy._replace(writable=(*policy.writable, rundir)), f"{directory}/{_STORAGE}")
    mounts.kinds.update(dict.fromkeys([directory, mounts.resolve(f"{rundir}/sandbox")], REBUILT))
    # The user's pytest may itself run in a sandbox.
    mounts.kinds.pop(MARKER, None)
    keep_mounted([*policy.readable, *map(mounts.outside, mounts.kinds)])
    options = make_options(mounts, {MARKER: directory, mounts.storage: "/"})
    with open(f"{directory}/{_OPTIONS}", "wb") as binary:
        binary.write(b"".join(os.fsencode(word) + b"\0" for word in options))
    with open(f"{directory}/{_DESCRIPTION}", "w", encoding="ascii") as file:
        json.dump({"bubblewrap": command, "mounts": mounts.kinds}, file)
    return Sandbox(directory)


class Sandbox:
    """The sandbox in ``directory``. Raises OSError if there is none.

    Methods take absolute paths: either those of the sandbox, or results of :meth:`locate`.
    """

    def __init__(self, directory: str) -> None:
        self._directory = directory
        with open(f"{directory}/{_DESCRIPTION}", encoding="ascii") as file:
            description = json.load(file)
        self._bubblewrap: list[str] = description["bubblewrap"]
        self._mounts = Mounts(f"{directory}/{_STORAGE}", description["mounts"])

    def locate(self, path: str) -> str:
        """The place at which the processes outside find a file of the sandbox."""
        return self._mounts.outside(self._mounts.resolve(path))

    def is_private(self, path: str) -> bool:
        """Whether a file exists only in the sandbox."""
        return self._mounts.kind_of(self._mounts.resolve(path)) in (PRIVATE, EXTENDED)

    def is_writable(self, path: str) -> bool:
        """Whether programs in the sandbox may change a file."""
        return self._mounts.kind_of(self._mounts.resolve(path)) in (PRIVATE, WRITABLE)

    def has_directory(self, path: str) -> bool:
        """Whether a directory exists in the sandbox, if only as the parent of a mount point."""
        prefix = f"{self._mounts.resolve(path)}/"
        return os.path.isdir(self.locate(path)) or any(each.startswith(prefix) for each in self._mounts.kinds)

    @contextmanager
    def command(self, cwd: str, *options: str) -> Iterator[tuple[list[str], int]]:
        """Yield the words that run a command in the sandbox, and a descriptor that the process must inherit."""
        # On the command line, the mounts would fill every report that shows the process.
        with open(f"{self._directory}/{_OPTIONS}", "rb") as file:
            words = [*self._bubblewrap, "--args", str(file.fileno()), "--chdir", self._mounts.resolve(cwd)]
            yield [*words, *options, "--"], file.fileno()
