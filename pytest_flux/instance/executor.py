"""A ``flux.job.FluxExecutor`` for an instance, as a context manager."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.errors import FluxError

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance


@contextlib.contextmanager
def open_executor(instance: FluxInstance) -> Iterator[Any]:
    """Open an executor for a with statement, whose end cancels the jobs that still run. Raises BindingsError.

    FluxExecutor's own ``shutdown`` waits for running jobs, however long they take. We need this wait: without it, the
    instance could end while the executor's thread still uses the instance. To keep the wait short, we cancel the jobs
    before we call ``shutdown``.
    """
    instance.handle()
    from flux.job import FluxExecutor

    futures: list[Any] = []

    class Executor(FluxExecutor):  # type: ignore[misc] # it has no types
        def _create_future(self, *what: Any) -> Any:  # noqa: ANN401
            futures.append(super()._create_future(*what))
            return futures[-1]

    def cancel(future: Any) -> None:  # noqa: ANN401
        # Ignore errors: the job may already have ended.
        with contextlib.suppress(FluxError, RuntimeError):
            instance.client.jobs.cancel(int(future.jobid()))

    executor = Executor(handle_args=(instance.uri,))
    try:
        yield executor
    finally:
        for future in futures:
            if not future.done() and not future.cancel():
                future.add_jobid_callback(cancel)
        executor.shutdown()
