"""The blocks of ``FluxInstance.environ()``. Those of threads and fixtures may end in any order.

All blocks share one ``os.environ``, which belongs to the newest. So only the newest block restores anything. A block
that ends earlier leaves the environment alone, and passes what it would have restored to the next one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, cast

from pytest_flux import _host, bindings
from pytest_flux.environment import environ_changes
from pytest_flux.environment.mpi_variables import with_flags
from pytest_flux.instance.environ_blocks import restarts
from pytest_flux.instance.environ_blocks.block import Block, OpenAllocation
from pytest_flux.instance.environ_blocks.fake_hosts import FakeHosts
from pytest_flux.instance.environ_blocks.guarded_uri import GuardedUri
from pytest_flux.instance.process_pools import watching_pools
from pytest_flux.system.unpatched import _thread, os, time

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle


class _Blocks:
    """The open blocks of this process, the newest last."""

    def __init__(self) -> None:
        self._open = cast("list[Block]", environ_changes.in_effect)
        self._uri = GuardedUri()
        self._fake_hosts = FakeHosts()
        # The test and the id of the last error that has ended a block. A reference would keep its frames alive.
        self._last_error: tuple[object, int] | None = None
        self._make_lock()
        os.register_at_fork(after_in_child=self._make_lock)

    def _make_lock(self) -> None:
        # The garbage collector may end an abandoned block while this thread holds the lock.
        self._lock = _thread.RLock()

    @contextmanager
    def entering(
        self,
        lifecycle: Lifecycle,
        make_environ: Callable[[], dict[str, str]],
        *,
        is_implicit: bool = False,
        allocation: OpenAllocation | None = None,
    ) -> Iterator[environ_changes.Change]:
        """Set ``os.environ`` to the result of ``make_environ``, which derives it from the present one.

        Other threads have to wait for that function, so it must not wait for the instance.
        """
        with ExitStack() as stack:
            with self._lock:
                before, inside = dict(os.environ), with_flags(make_environ())
                if is_implicit:
                    inside[environ_changes.IMPLICIT] = "1"
                block = Block(lifecycle, before, inside, allocation)
                block.make_environ, block.is_implicit = make_environ, is_implicit
                stack.callback(self._forget, block)
                stack.push(block.stack)
                self._enter(block, inside)
                _host.current().environ_changed(before, lambda: block.is_over)
                lifecycle.update_command()
                self._fake_hosts.update(self._open)
            block.stack.enter_context(bindings.importable(inside))
            block.stack.enter_context(watching_pools(before))
            try:
                yield block
            except BaseException as error:
                self._last_error = (block.test, id(error))
                raise

    def open_allocation(self, lifecycle: Lifecycle) -> OpenAllocation | None:
        """The newest allocation that is open in an instance, or None."""
        for block in self._open[::-1]:
            if block.lifecycle is lifecycle and block.is_allocation:
                return block.allocation
        return None

    def is_inside(self, errors: Iterable[BaseException]) -> bool:
        """Whether a block is open, or was ended by one of these errors of the current test."""
        test = _host.current().current_test()
        return bool(environ_changes.open_blocks()) or any((test, id(error)) == self._last_error for error in errors)

    def follow_restart(self, lifecycle: Lifecycle) -> None:
        """Point the open blocks of an instance at its present run. Abandoned blocks keep their dead address."""
        blocks = [block for block in self._open[:] if block.lifecycle is lifecycle and block.is_user_uri is None]
        if paths := restarts.find_new_paths(blocks):
            with self._lock:
                restarts.replace_paths(paths, blocks, self._open)
                lifecycle.update_command()

    def override(self, values: Mapping[str, str | None]) -> Callable[[], None]:
        """Set or unset variables, and return a function that undoes that without disturbing any open block."""
        with self._lock:
            inside = {name: value for name, value in {**os.environ, **values}.items() if value is not None}
            self._enter(block := Block(None, os.environ, inside), inside)
        return block.stack.close

    def _enter(self, block: Block, inside: Mapping[str, str]) -> None:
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
            self._uri.abandoned += ending
        for block in ending:
            block.stack.close()
        self.hide_again()

    def hide_again(self) -> None:
        """Correct FLUX_URI, because a patch of the test may have restored an outdated value."""
        with self._lock:
            self._uri.update()

    @contextmanager
    def hiding(self, must_hide: Callable[[str | None], bool], dead: str) -> Iterator[None]:
        """Replace these values of FLUX_URI with a dead address, also if a block that ends would restore one."""
        with self._lock:
            self._uri.must_hide[must_hide] = dead
            self._uri.update()
        try:
            yield
        finally:
            with self._lock:
                del self._uri.must_hide[must_hide]
                self._uri.update()

    def abandoning_tests(self) -> list[str]:
        """The tests that have opened the abandoned blocks whose code may still run."""
        return [block.test for block in self._uri.abandoned[:]]

    def _forget(self, block: Block) -> None:
        with self._lock:
            if block in self._uri.abandoned:
                self._uri.abandoned.remove(block)
                self._uri.update()

    def assign(self, values: Mapping[str, str | None]) -> None:
        """Set or unset variables outside any block. A value of FLUX_URI that must be hidden stays hidden."""
        with self._lock:
            for name, value in values.items():
                if value == os.environ.get(name):
                    continue
                if name == "FLUX_URI":
                    self._uri.assign(value)
                else:
                    environ_changes.assign(name, value)

    def _leave(self, block: Block) -> None:
        with self._lock:
            block.is_over = True
            index = self._open.index(block)
            del self._open[index]
            if block.lifecycle is not None:
                block.lifecycle.environ_left_at = time.time()
            if index < len(self._open):
                self._open[index].inherit(block)
            else:
                block.keep_uri_of_script(os.environ)
                values = block.ending_values()
                # A thread may still be inside the block, so it must not see the user's address even for a moment.
                self._uri.assign(values.pop("FLUX_URI", os.environ.get("FLUX_URI")))
                block.restore(values)
            self._fake_hosts.update(self._open)


_blocks = _Blocks()
entering = _blocks.entering
open_allocation = _blocks.open_allocation
is_inside = _blocks.is_inside
follow_restart = _blocks.follow_restart
make_finalizer = _blocks.make_finalizer
end_abandoned = _blocks.end_abandoned
abandoning_tests = _blocks.abandoning_tests
hiding = _blocks.hiding
hide_again = _blocks.hide_again
override = _blocks.override
assign = _blocks.assign
