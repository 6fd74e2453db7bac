"""Report the threads that die of an exception during a test. pytest warns about them only after the test."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from pytest_flux import findings
from pytest_flux.plugin.findings.causes.errors import describe


@contextmanager
def reporting_deaths() -> Iterator[None]:
    """Wrap ``threading.excepthook`` during a with statement, unless the tested code has installed its own."""
    previous = threading.excepthook

    def hook(arguments: threading.ExceptHookArgs) -> None:
        if arguments.exc_value is not None and arguments.thread is not None and arguments.exc_type is not SystemExit:
            fact = f"thread {arguments.thread.name!r} has died of {describe(arguments.exc_value)}"
            findings.report(findings.Finding("thread-died", fact))
        previous(arguments)

    # pytest's hook is a partial function.
    module = str(getattr(getattr(previous, "func", previous), "__module__", ""))
    if previous is threading.__excepthook__ or "pytest" in module:
        threading.excepthook = hook
    try:
        yield
    finally:
        # pytest or a fixture may have installed a hook of its own meanwhile.
        if threading.excepthook is hook:
            threading.excepthook = previous
