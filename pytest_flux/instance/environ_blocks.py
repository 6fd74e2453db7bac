"""The blocks of ``FluxInstance.environ()``. Those of threads and fixtures may end in any order.

All blocks share one ``os.environ``, which belongs to the newest. So only the newest block restores anything. A block
that ends earlier leaves the environment alone, and passes what it would have restored to the next one.

A suspended generator can keep a block open after its instance has stopped. The plugin *abandons* such a block, so
that later tests get their environment back. But the rest of the block's code may still run, and a clean-up such as
`flux cancel --all` must not reach the user's own instance. So wherever it could, FLUX_URI is a dead address outside
other blocks, until the abandoned one really ends.

A restart replaces the paths of the old run in place. Entering the block again would override newer blocks, and the
test's own changes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from contextlib import ExitStack, contextmanager
from itertools import dropwhile
from typing import TYPE_CHECKING, Any, cast

from pytest_flux import _host, bindings
from pytest_flux.embedded.pedantic import host_names
from pytest_flux.environment import dead_uri, environ_changes
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.environment.login_shell import keep_directories, kept_directories
from pytest_flux.environment.mpi_variables import with_flags
from pytest_flux.environment.site_environ import HOSTS_FILE
from pytest_flux.instance.process_pools import note_restart, watching_pools
from pytest_flux.system.unpatched import _thread, os, time

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle


class _Block(environ_changes.Change):
    """The change from ``before`` to ``inside``, and what it takes to undo it. An override has no ``lifecycle``."""

    lifecycle: Lifecycle | None

    def __init__(self, lifecycle: Lifecycle | None, before: Mapping[str, str], inside: dict[str, str]) -> None:
        super().__init__(before, inside)
        self.lifecycle = lifecycle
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

    def must_not_see(self, uri: str | None) -> bool:
        """Whether this FLUX_URI would give the code of an abandoned block more than it had."""
        is_own = uri and uri == self.inside.get("FLUX_URI")
        return self.is_user_uri is not None and not is_own and self.is_user_uri(uri)

    def restored(self, name: str, value: str | None) -> str | None:
        """The value of a variable after the block. One that the user has not opened spares their changes to PATH."""
        return self.undone(name, value) if self.is_implicit and name.endswith("PATH") else self.original[name]

    def inherit(self, earlier: _Block) -> None:
        """Take over the restoration of a block that has ended first."""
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
        for name, value in values.items():
            environ_changes.assign(name, value)
        if not kept_directories(os.environ):
            # A stand-in may have moved a BASH_ENV that was set inside the block to a variable of ours.
            keep_directories(os.environ, [])
        # The block may have added programs, or outlived some.
        for program in self._programs:
            program.remove_from(os.environ)
        for lifecycle in self._lifecycles:
            lifecycle.update_command()
            for program in lifecycle.injected.programs:
                program.add_to(os.environ)


class _Blocks:
    """The open blocks of this process, the newest last."""

    def __init__(self) -> None:
        self._open = cast("list[_Block]", environ_changes.in_effect)
        self._abandoned: list[_Block] = []
        # The dead address for the values of FLUX_URI that each function selects.
        self._must_hide: dict[Callable[[str | None], bool], str] = {}
        # The value that each dead address has replaced. We may also have inherited one from an outer run.
        self._hidden: dict[str | None, str | None] = {}
        # One set of patches serves all blocks, because the patches read the names from the environment.
        self._host_names: ExitStack | None = None
        # The test and the id of the last error that has ended a block. A reference would keep its frames alive.
        self._last_error: tuple[object, int] | None = None
        self._make_lock()
        os.register_at_fork(after_in_child=self._make_lock)

    def _make_lock(self) -> None:
        # The garbage collector may end an abandoned block while this thread holds the lock.
        self._lock = _thread.RLock()

    @contextmanager
    def entering(
        self, lifecycle: Lifecycle, make_environ: Callable[[], dict[str, str]], *, is_implicit: bool = False
    ) -> Iterator[environ_changes.Change]:
        """Set ``os.environ`` to the result of ``make_environ``, which derives it from the present one.

        Other threads have to wait for that function, so it must not wait for the instance.
        """
        with ExitStack() as stack:
            with self._lock:
                before, inside = dict(os.environ), with_flags(make_environ())
                if is_implicit:
                    inside[environ_changes.IMPLICIT] = "1"
                block = _Block(lifecycle, before, inside)
                block.make_environ, block.is_implicit = make_environ, is_implicit
                stack.callback(self._forget, block)
                stack.push(block.stack)
                self._enter(block, inside)
                _host.current().environ_changed(before, lambda: block.is_over)
                lifecycle.update_command()
                self._update_host_names()
            block.stack.enter_context(bindings.importable(inside))
            block.stack.enter_context(watching_pools(before))
            try:
                yield block
            except BaseException as error:
                self._last_error = (block.test, id(error))
                raise

    def is_inside(self, errors: Iterable[BaseException]) -> bool:
        """Whether a block is open, or was ended by one of these errors of the current test."""
        test = _host.current().current_test()
        return bool(environ_changes.open_blocks()) or any((test, id(error)) == self._last_error for error in errors)

    def follow_restart(self, lifecycle: Lifecycle) -> None:
        """Point the open blocks of an instance at its present run. Abandoned blocks keep their dead address."""
        paths: dict[str, str] = {}
        blocks = [block for block in self._open[:] if block.lifecycle is lifecycle and block.is_user_uri is None]
        for block in blocks:
            # This also tells the `flux` command of guests about the new run.
            old, new = (instance_uri(each).removeprefix("local://") for each in (block.inside, block.make_environ()))
            if old != new:
                note_restart(instance_uri(block.inside))
                # The name of the owner's socket can change too.
                paths |= {old: new, os.path.dirname(old): os.path.dirname(new)}
        if not paths:
            return
        move = _make_move(paths)
        with self._lock:
            # Other variables are the test's own, which may name the old run on purpose.
            names = {name for block in blocks for name in block.assigned}
            newer = list(dropwhile(lambda block: block not in blocks, self._open))
            if not newer:
                # Another thread has ended the blocks.
                return
            tables: list[MutableMapping[str, Any]] = [os.environ, newer[0].inside, newer[0].assigned]
            for block in newer[1:]:
                tables += [block.original, block.inside, block.assigned]
            for table in tables:
                table.update({name: move(table[name]) for name in names if table.get(name)})
            environ_changes.note_move(move)
            lifecycle.update_command()

    def override(self, values: Mapping[str, str | None]) -> Callable[[], None]:
        """Set or unset variables, and return a function that undoes that without disturbing any open block."""
        with self._lock:
            inside = {name: value for name, value in {**os.environ, **values}.items() if value is not None}
            self._enter(block := _Block(None, os.environ, inside), inside)
        return block.stack.close

    def _enter(self, block: _Block, inside: Mapping[str, str]) -> None:
        self._open.append(block)
        block.stack.callback(self._leave, block)
        for name in block.original:
            environ_changes.assign(name, inside.get(name))

    def make_finalizer(self, lifecycle: Lifecycle, is_user_uri: Callable[[str | None], bool]) -> Callable[[], None]:
        """Return a function that gives up the blocks of an instance which are opened from now on, and left open.

        ``is_user_uri`` tells whether a value of FLUX_URI may lead to the user's own Flux.
        """
        earlier = list(self._open)

        def abandon() -> None:
            for block in self._open[:]:
                if block.lifecycle is lifecycle and block not in earlier:
                    block.is_user_uri = is_user_uri

        return abandon

    def end_abandoned(self) -> None:
        """Undo the abandoned blocks. Call this only after all pending teardowns, which may still end them."""
        with self._lock:
            ending = [block for block in self._open[::-1] if block.is_user_uri is not None]
            self._abandoned += ending
        for block in ending:
            block.stack.close()
        self.hide_again()

    def hide_again(self) -> None:
        """Correct FLUX_URI, because a patch of the test may have restored an outdated value."""
        with self._lock:
            self._set_uri(os.environ.get("FLUX_URI"))

    @contextmanager
    def hiding(self, must_hide: Callable[[str | None], bool], dead: str) -> Iterator[None]:
        """Replace these values of FLUX_URI with a dead address, also if a block that ends would restore one."""
        with self._lock:
            self._must_hide[must_hide] = dead
            self._set_uri(os.environ.get("FLUX_URI"))
        try:
            yield
        finally:
            with self._lock:
                del self._must_hide[must_hide]
                self._set_uri(os.environ.get("FLUX_URI"))

    def abandoning_tests(self) -> list[str]:
        """The tests that have opened the abandoned blocks whose code may still run."""
        return [block.test for block in self._abandoned[:]]

    def _forget(self, block: _Block) -> None:
        with self._lock:
            if block in self._abandoned:
                self._abandoned.remove(block)
                self._set_uri(os.environ.get("FLUX_URI"))

    def assign(self, values: Mapping[str, str | None]) -> None:
        """Set or unset variables outside any block. A value of FLUX_URI that must be hidden stays hidden."""
        with self._lock:
            for name, value in values.items():
                if value == os.environ.get(name):
                    continue
                if name == "FLUX_URI":
                    self._set_uri(value)
                else:
                    environ_changes.assign(name, value)

    def _set_uri(self, uri: str | None) -> None:
        """Set FLUX_URI. Make it dead for :meth:`hiding`, and outside all instances for an abandoned block."""
        is_outside = not environ_changes.open_blocks()
        if is_outside or uri == dead_uri.BLOCK_ENDED:
            uri = self._hidden.get(uri, uri)
        if is_outside and any(block.must_not_see(uri) for block in self._abandoned[:]):
            self._hidden[dead_uri.LEFT_OPEN], uri = uri, dead_uri.LEFT_OPEN
        elif dead := next((dead for must_hide, dead in self._must_hide.items() if must_hide(uri)), None):
            self._hidden[dead], uri = uri, dead
        if uri != os.environ.get("FLUX_URI"):
            environ_changes.assign("FLUX_URI", uri)

    def _leave(self, block: _Block) -> None:
        with self._lock:
            block.is_over = True
            index = self._open.index(block)
            del self._open[index]
            if block.lifecycle is not None:
                block.lifecycle.environ_left_at = time.time()
            if index < len(self._open):
                self._open[index].inherit(block)
            else:
                values = block.ending_values()
                # A thread may still be inside the block, so it must not see the user's address even for a moment.
                self._set_uri(values.pop("FLUX_URI", os.environ.get("FLUX_URI")))
                block.restore(values)
            self._update_host_names()

    def _update_host_names(self) -> None:
        if any(each.has_fake_hosts for each in self._open):
            self._host_names = self._host_names or host_names.install()
            # Each block may have its own names, even in the same file.
            host_names.forget_names()
        elif self._host_names is not None:
            patches, self._host_names = self._host_names, None
            patches.close()


def _make_move(paths: Mapping[str, str]) -> Callable[[str], str]:
    """Return a function that replaces these paths at the start of a value, a local URI or an entry of a list."""
    choices = "|".join(map(re.escape, sorted(paths, key=len, reverse=True)))
    pattern = re.compile(f"(^local://|^|[:;])({choices})(?=$|[/:;])")
    return lambda value: pattern.sub(lambda match: match[1] + paths[match[2]], value)


_blocks = _Blocks()
entering = _blocks.entering
is_inside = _blocks.is_inside
follow_restart = _blocks.follow_restart
make_finalizer = _blocks.make_finalizer
end_abandoned = _blocks.end_abandoned
abandoning_tests = _blocks.abandoning_tests
hiding = _blocks.hiding
hide_again = _blocks.hide_again
override = _blocks.override
assign = _blocks.assign
