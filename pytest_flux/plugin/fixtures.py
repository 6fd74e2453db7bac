"""The fixtures for tests."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin import options
from pytest_flux.plugin.tracebacks import is_plain

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from pytest_flux.instance.async_instance import AsyncFluxInstance
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import FixtureKeywords, MarkerKeywords
    from pytest_flux.plugin.fixture_setup import FluxInstanceFactory
    from pytest_flux.plugin.sharing.pool import Pool

__tracebackhide__ = is_plain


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
    yield from _provide(request, {}, shared=options.value_of(request.config, "shared"))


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


def define(
    size: int | list[int] | Callable[[Any], int] | None = None,
    /,
    *,
    scope: str = "function",
    shared: bool = False,
    autouse: bool = False,
    name: str | None = None,
    **given: Unpack[FixtureKeywords],
) -> Callable[..., Generator[FluxInstance, None, None]]:
    """Create a custom instance fixture, as in ``four = pytest_flux.flux_instance(size=4, scope="module")``.

    See :class:`Settings` for the keywords. Passing a list parametrizes the fixture. A function is called with
    pytest's ``request`` to compute the value. With ``shared=True``, the scope is ``session`` and all pytest-xdist
    workers use the same instance. Raises UsageError for an invalid keyword.
    """
    from pytest_flux.plugin import resolve_settings

    keywords = resolve_settings.with_size(size, given)
    resolve_settings.check(keywords, "pytest_flux.flux_instance()", ("scope", "shared", "autouse", "name"))
    axes = resolve_settings.axes_of(keywords)
    variants = resolve_settings.variants(keywords)
    params = variants if axes else None
    ids = [resolve_settings.identify(variant, axes) for variant in variants] if axes else None
    if scope not in options.SCOPES:
        raise pytest.UsageError(f"flux: scope={scope!r}: valid values: {', '.join(options.SCOPES)}")

    # In a test class, pytest warns about fixtures that are not static methods, and does not recognize a static method
    # as a generator. So this function is not a generator.
    def provide(*_: object, request: pytest.FixtureRequest) -> FluxInstance:
        steps = _provide(request, {} if axes else dict(keywords), shared=shared)
        instance = next(steps)
        request.addfinalizer(lambda: next(steps, None))
        return instance

    provide.__doc__ = "A Flux instance."
    how: Any = {"scope": "session" if shared else scope, "params": params, "ids": ids}
    decorate: Any = pytest.fixture(**how, autouse=autouse, name=name)
    fixture: Callable[..., Generator[FluxInstance, None, None]] = decorate(staticmethod(provide))
    return fixture


def mark(size: int | list[int] | None = None, /, **given: Unpack[MarkerKeywords]) -> pytest.MarkDecorator:
    """A typed equivalent of ``pytest.mark.flux``, as in ``@pytest_flux.mark(size=4)``.

    The keywords are the instance settings. Passing a list parametrizes the test. With ``fresh=True``, the test gets a
    private instance regardless of ``--flux-scope``.
    """
    return pytest.mark.flux(**given) if size is None else pytest.mark.flux(size, **given)


def _provide(
    request: pytest.FixtureRequest, given: dict[str, Any], *, shared: bool
) -> Generator[FluxInstance, None, None]:
    pool = _pool_of(request.config)
    from pytest_flux.plugin.fixture_setup import provide

    return provide(pool, request, given, shared=shared)


def _pool_of(config: pytest.Config) -> Pool:
    from pytest_flux.plugin import run

    return run.pool_of(config)
