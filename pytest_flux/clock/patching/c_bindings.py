"""Stop a test that uses Flux's C module where only our replacement works (``environment/bindings_choice.py``).

The C module waits in real time, so a thread that follows the clock would hang in it. It cannot connect as a guest
either. Only communication is refused: a test may have the module loaded, and use it for jobspecs or job ids.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from pytest_flux.clock.patching.replacements import Replacements
from pytest_flux.environment import bindings_choice
from pytest_flux.protocol.base_error import PytestFluxError

Methods = dict[str, tuple[str, ...]]
"""For names of modules, the name of a class followed by names of its methods."""

# An executor works in its own thread, where an error would leave the test waiting. So its callers get the error.
CONNECTING: Methods = {"flux.core.handle": ("Flux", "__init__"), "flux.job.executor": ("FluxExecutor", "__init__")}
WAITING: Methods = {
    "flux.core.handle": ("Flux", "reactor_run", "recv", "event_recv"),
    "flux.future": ("Future", "__init__", "wait_for", "get"),
    "flux.job.executor": ("FluxExecutor", "__init__", "submit", "attach"),
}


class WrongBindingsError(RuntimeError, PytestFluxError):
    """The process has imported Flux's C module, which cannot serve this test."""


@contextmanager
def refusing(methods: Methods, purpose: str, applies: Callable[[], bool]) -> Iterator[None]:
    """Make ``methods`` raise WrongBindingsError if they would call the C module while ``applies()``.

    Tools catch errors, so the first one is raised again at the end of the block.
    """
    errors: list[WrongBindingsError] = []

    def guard(method: Callable[..., object]) -> Callable[..., object]:
        @functools.wraps(method)
        def guarded(*arguments: object, **keywords: object) -> object:
            has_no_broker = "loop://" in (*arguments, *keywords.values())
            if has_no_broker or not applies() or (version := bindings_choice.loaded_c_version()) is None:
                return method(*arguments, **keywords)
            problem = f"this process has imported the C bindings of flux-core {version}, which cannot {purpose}"
            error = WrongBindingsError(f"{problem}; {bindings_choice.remedy(version)}")
            errors[:] = errors or [error]
            raise error

        return guarded

    def places(module: Any) -> Iterator[tuple[object, str, object]]:  # noqa: ANN401 - Flux has no types
        if bindings_choice.loaded_c_version() is not None:
            class_name, *names = methods[module.__name__]
            owner = getattr(module, class_name)
            yield from ((owner, name, guard(getattr(owner, name))) for name in names)

    replacements = Replacements(dict.fromkeys(methods, places))
    try:
        replacements.apply()
        yield
    except Exception as error:
        if not errors or isinstance(error, WrongBindingsError):
            raise
    finally:
        replacements.undo()
    if errors:
        raise errors[0]
