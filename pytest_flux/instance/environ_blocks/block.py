"""One block: the variables that it has changed, and the values that they get when it ends."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import TYPE_CHECKING, Protocol

from pytest_flux import _host
from pytest_flux.environment import environ_changes, uri_author
from pytest_flux.environment.login_shell import keep_directories, kept_directories, set_users_script, users_script
from pytest_flux.environment.site_environ import HOSTS_FILE
from pytest_flux.instance.programs.offering import add_programs, remove_programs
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.job import Job
    from pytest_flux.instance.lifecycle import Lifecycle


class OpenAllocation(Protocol):
    """The allocation that a block of ``allocation()`` enters."""

    job: Job

    def add_variables(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return ``environ`` for a program that starts in the allocation."""


class Block(environ_changes.Change):
    """The change from ``before`` to ``inside``, and what it takes to undo it. An override has no ``lifecycle``."""

    lifecycle: Lifecycle | None

    def __init__(
        self,
        lifecycle: Lifecycle | None,
        before: Mapping[str, str],
        inside: dict[str, str],
        allocation: OpenAllocation | None = None,
    ) -> None:
        super().__init__(before, inside)
        self.lifecycle = lifecycle
        self.allocation = allocation
        self.is_allocation = allocation is not None
        self.inside = inside
        self.make_environ: Callable[[], dict[str, str]] = inside.copy
        self.test = _host.current().current_test()
        # Closing this stack ends the block. Closing it again does nothing.
        self.stack = ExitStack()
        self.is_over = False
        # Set when the block's instance is released: whether a value of FLUX_URI may lead to the user's own Flux.
        self.is_user_uri: Callable[[str | None], bool] | None = None
        self.has_fake_hosts = HOSTS_FILE in inside
        self._lifecycles = set() if lifecycle is None else {lifecycle}
        self._programs = {program for each in self._lifecycles for program in each.injected.programs}

    @property
    def _is_of_script(self) -> bool:
        """Whether ``pytest_flux.start()`` has entered the block, outside pytest."""
        return self.is_implicit and uri_author.VARIABLE in self.inside

    def must_not_see(self, uri: str | None) -> bool:
        """Whether the block is abandoned, and this FLUX_URI could lead its remaining code to the user's own Flux."""
        is_own = uri and uri == self.inside.get("FLUX_URI")
        return self.is_user_uri is not None and not is_own and self.is_user_uri(uri)

    def restored(self, name: str, value: str | None) -> str | None:
        """The value that a variable gets when the block ends, given its present ``value``.

        This is normally the original one. The user has not asked for an implicit block, so that only removes its own
        entries from a search path, and keeps those that the user has added. A script also keeps what it has assigned
        to other variables; for FLUX_URI, see :meth:`keep_uri_of_script`.
        """
        if self.is_implicit and name.endswith("PATH"):
            return self.undone(name, value)
        if self._is_of_script and name != "FLUX_URI" and not name.startswith("PYTEST_FLUX_"):
            return self.undone(name, value)
        return self.original[name]

    def keep_uri_of_script(self, environ: Mapping[str, str | None]) -> None:
        """If a script has assigned the FLUX_URI of ``environ`` inside this block, leave it in place at the end."""
        uri, author = environ.get("FLUX_URI"), environ.get(uri_author.VARIABLE)
        if self._is_of_script and author != uri_author.BLOCK and uri and uri != self.original.get("FLUX_URI"):
            for name in ("FLUX_URI", uri_author.VARIABLE):
                self.original.pop(name, None)
                self.assigned.pop(name, None)

    def inherit(self, earlier: Block) -> None:
        """Take over the restoration of a block that has ended first."""
        earlier.keep_uri_of_script({**self.inside, **self.original})
        for name, value in earlier.assigned.items():
            self.original[name] = earlier.restored(name, self.original.get(name, value))
        self.assigned = earlier.assigned | self.assigned
        self._lifecycles |= earlier._lifecycles
        self._programs |= earlier._programs

    def ending_values(self) -> dict[str, str | None]:
        """The values that undo the block."""
        # The end of `mock.patch.dict` may have removed the block already. Its original values were then the patch's.
        is_lost = self.is_implicit and environ_changes.IMPLICIT not in os.environ
        undo = self.undone if is_lost else self.restored
        return {name: undo(name, os.environ.get(name)) for name in self.original}

    def restore(self, values: Mapping[str, str | None]) -> None:
        """Undo the changes to ``os.environ``."""
        script = users_script(os.environ)
        for name, value in values.items():
            environ_changes.assign(name, value)
        if self._is_of_script:
            set_users_script(os.environ, script)
        if not kept_directories(os.environ):
            # A stand-in may have moved a BASH_ENV that was set inside the block to a variable of ours.
            keep_directories(os.environ, [])
        # The block may have added programs, or outlived some.
        remove_programs(os.environ, self._programs)
        for lifecycle in self._lifecycles:
            lifecycle.update_command()
            add_programs(os.environ, lifecycle.injected.programs)
