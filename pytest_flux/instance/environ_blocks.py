"""The blocks of ``FluxInstance.environ()``. Those of threads and fixtures may end in any order.

All blocks share one ``os.environ``, which belongs to the newest. So only the newest block restores anything. A block
that ends earlier leaves the environment alone, and passes what it would have restored to the next one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

from pytest_flux import _host, bindings
from pytest_flux.environment import environ_changes
from pytest_flux.environment.site_environ import HOSTS_FILE
from pytest_flux.instance.process_pools import watching_pools
from pytest_flux.pedantic import host_names
from pytest_flux.system.unpatched import _thread, os

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle


class _Block:
    """The change from ``before`` to ``inside``, and what it takes to undo it."""

    def __init__(
        self, lifecycle: Lifecycle, before: Mapping[str, str], inside: Mapping[str, str], stack: ExitStack
    ) -> None:
        self.lifecycle = lifecycle
        # Closing this stack ends the block. Closing it again does nothing.
        self.stack = stack
        self.is_over = self.is_abandoned = False
        self.has_fake_hosts = HOSTS_FILE in inside
        self.original = {name: before.get(name) for name, _ in before.items() ^ inside.items()}
        self._lifecycles = {lifecycle}
        self._programs = set(lifecycle.programs)

    def inherit(self, earlier: _Block) -> None:
        """Take over the restoration of a block that has ended first."""
        self.original |= earlier.original
        self._lifecycles |= earlier._lifecycles
        self._programs |= earlier._programs

    def restore(self) -> None:
        """Undo the changes to ``os.environ``."""
        for name, value in self.original.items():
            environ_changes.assign(name, value)
        # The block may have added programs, or outlived some.
        for program in self._programs:
            program.remove_from(os.environ)
        for lifecycle in self._lifecycles:
            lifecycle.update_command()
            for program in lifecycle.programs:
                program.add_to(os.environ)


class _Blocks:
    """The open blocks of this process, the newest last."""

    def __init__(self) -> None:
        self._open: list[_Block] = []
        # One set of patches serves all blocks, because the patches read the names from the environment.
        self._host_names: ExitStack | None = None
        self._make_lock()
        os.register_at_fork(after_in_child=self._make_lock)

    def _make_lock(self) -> None:
        # The garbage collector may end an abandoned block while this thread holds the lock.
        self._lock = _thread.RLock()

    @contextmanager
    def entering(self, lifecycle: Lifecycle, make_environ: Callable[[], dict[str, str]]) -> Iterator[None]:
        """Set ``os.environ`` to the result of ``make_environ``, which derives it from the present one."""
        # This may wait for the instance, so do it before other threads have to wait for us.
        lifecycle.variables()
        with ExitStack() as stack:
            with self._lock:
                before, inside = dict(os.environ), make_environ()
                self._open.append(block := _Block(lifecycle, before, inside, stack))
                stack.callback(self._leave, block)
                for name in block.original:
                    environ_changes.assign(name, inside.get(name))
                _host.current().environ_changed(before, lambda: block.is_over)
                lifecycle.update_command()
                self._update_host_names()
            stack.enter_context(bindings.importable(inside))
            stack.enter_context(watching_pools(before))
            yield

    def make_finalizer(self, lifecycle: Lifecycle) -> Callable[[], None]:
        """Return a function that abandons the blocks of an instance which are opened from now on, and left open.

        A suspended generator would otherwise keep the instance's variables set until it is garbage collected.
        """
        earlier = list(self._open)

        def abandon() -> None:
            for block in self._open[:]:
                if block.lifecycle is lifecycle and block not in earlier:
                    block.is_abandoned = True

        return abandon

    def end_abandoned(self) -> None:
        """End the abandoned blocks. Call this only after all pending teardowns, one of which may own such a block.

        Outside its block, a clean-up such as `flux cancel --all` would reach the user's own instance.
        """
        for block in self._open[::-1]:
            if block.is_abandoned:
                block.stack.close()

    def _leave(self, block: _Block) -> None:
        with self._lock:
            block.is_over = True
            index = self._open.index(block)
            del self._open[index]
            if index < len(self._open):
                self._open[index].inherit(block)
            else:
                block.restore()
            self._update_host_names()

    def _update_host_names(self) -> None:
        if any(each.has_fake_hosts for each in self._open):
            self._host_names = self._host_names or host_names.install()
            # Each block may have its own name.
            host_names.forget_uname()
        elif self._host_names is not None:
            patches, self._host_names = self._host_names, None
            patches.close()


_blocks = _Blocks()
entering = _blocks.entering
make_finalizer = _blocks.make_finalizer
end_abandoned = _blocks.end_abandoned
