"""The fixtures for tests."""

from __future__ import annotations

from collections.abc import Generator
from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin import options

if TYPE_CHECKING:
    from pytest_flux.instance.async_instance import AsyncFluxInstance
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.fixture_setup import FluxInstanceFactory
    from pytest_flux.plugin.sharing.pool import Pool


def __tracebackhide__(info: pytest.ExceptionInfo[BaseException]) -> bool:  # noqa: N807 - pytest's name
    from pytest_flux.plugin.tracebacks import is_plain

    return is_plain(info)


def _configured_scope(fixture_name: str, config: pytest.Config) -> Any:  # noqa: ANN401 - a literal of pytest's
    shared = options.value_of(config, "shared")
    return "session" if shared else options.value_of(config, "scope")


@pytest.fixture(scope=_configured_scope)
def flux_instance(request: pytest.FixtureRequest) -> Generator[FluxInstance, None, None]:
    """A running Flux instance. By default, each test gets a new one.

    Configure it with ``@pytest.mark.flux(...)`` on the test, class or module, or with options such as
    ``--flux-size``. Passing a list parametrizes the test. With ``--flux-scope``, tests reuse the instance, and its
    state is restored after each one.
    """
    yield from provide_instance(request, {}, shared=options.value_of(request.config, "shared"))


@pytest.fixture
def flux_executor(flux_instance: FluxInstance) -> Generator[Any, None, None]:
    """A ``flux.job.FluxExecutor`` connected to ``flux_instance``. Its jobs are cancelled after the test.

    Skips the test if `flux` cannot be imported.
    """
    from pytest_flux.instance.executor import open_executor

    with open_executor(flux_instance) as executor:
        yield executor


@pytest.fixture
def flux_instance_async(flux_instance: FluxInstance) -> Generator[AsyncFluxInstance, None, None]:
    """The async counterpart of ``flux_instance``, for asyncio, anyio and trio tests."""
    from pytest_flux.instance.async_instance import AsyncFluxInstance

    awaited = AsyncFluxInstance(flux_instance)
    yield awaited
    awaited.close()


@pytest.fixture(scope="session")
def flux_instance_factory(request: pytest.FixtureRequest) -> FluxInstanceFactory:
    """A function that starts instances, such as ``flux_instance_factory(4)``.

    It can be used in tests and in fixtures of any scope. Each instance is stopped when its caller is torn down.
    """
    pool = _pool_of(request.config)
    from pytest_flux.plugin.fixture_setup import FluxInstanceFactory

    return FluxInstanceFactory(pool, request.config)


def provide_instance(
    request: pytest.FixtureRequest, given: dict[str, Any], *, shared: bool
) -> Generator[FluxInstance, None, None]:
    """The setup and teardown of an instance fixture."""
    pool = _pool_of(request.config)
    from pytest_flux.plugin.fixture_setup import provide

    return provide(pool, request, given, shared=shared)


def _pool_of(config: pytest.Config) -> Pool:
    from pytest_flux.plugin import run

    return run.pool_of(config)


def __getattr__(name: str) -> object:
    # These names were defined here in earlier releases.
    if name not in ("define", "mark"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("pytest_flux.plugin.declarations"), name)
