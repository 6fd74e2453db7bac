"""The fixtures for tests."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin import options
from pytest_flux.plugin.run import pool_of
from pytest_flux.plugin.tracebacks import is_plain

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from pytest_flux.instance.async_instance import AsyncFluxInstance
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import FixtureKeywords, MarkerKeywords
    from pytest_flux.plugin.fixture_setup import FluxInstanceFactory

__tracebackhide__ = is_plain


def _configured_scope(fixture_name: str, config: pytest.Config) -> Any:  # noqa: ANN401 - a literal of pytest's
    shared = options.value_of(config, "shared")
    return "session" if shared else options.value_of(config, "scope")


@pytest.fixture(scope=_configured_scope)
def flux_instance(request: pytest.FixtureRequest) -> Generator[FluxInstance, None, None]:
    """A running Flux instance, by default a new one for each test.

    ``@pytest.mark.flux(size=, broker=, personality=, ...)`` on the test, its class or its module sets it up (see
    Settings); options such as ``--flux-size``, or ini settings such as ``flux_size``, are the defaults of the run. A
    list of values runs the test once for each value. With ``--flux-scope``, a class, module or session shares one
    instance, whose first state is restored between tests.
    """
    yield from _provide(request, {}, shared=options.value_of(request.config, "shared"))


@pytest.fixture
def flux_executor(flux_instance: FluxInstance) -> Generator[Any, None, None]:
    """A ``flux.job.FluxExecutor`` for ``flux_instance``. After the test, its jobs are cancelled.

    If `flux` cannot be imported, the test is skipped.
    """
    from pytest_flux.instance.executor import open_executor

    with open_executor(flux_instance) as executor:
        yield executor


@pytest.fixture
def flux_instance_async(flux_instance: FluxInstance) -> Generator[AsyncFluxInstance, None, None]:
    """``flux_instance`` for tests that are coroutines, run by the plugin for asyncio, anyio or trio."""
    from pytest_flux.instance.async_instance import AsyncFluxInstance

    awaited = AsyncFluxInstance(flux_instance)
    yield awaited
    awaited.close()


@pytest.fixture(scope="session")
def flux_instance_factory(request: pytest.FixtureRequest) -> FluxInstanceFactory:
    """Start any number of instances: ``flux_instance_factory(4)``, in a test or in a fixture of any scope.

    An instance ends with the test or the fixture that started it.
    """
    pool = pool_of(request.config)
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
    """Define a fixture: ``four = pytest_flux.flux_instance(size=4, scope="module")`` in a conftest, module or class.

    Keywords are those of Settings. With a list of values, tests run once for each value. A function as value is
    called with the request, and must return the actual value: ``conf=lambda request:
    request.getfixturevalue("my_conf")``. With ``autouse``, every test uses the fixture. With ``shared``, all
    pytest-xdist workers use one instance, and the scope is ``session``. Raises UsageError.
    """
    from pytest_flux.plugin import resolve_settings

    keywords = resolve_settings.with_size(size, given)
    resolve_settings.check(keywords, "pytest_flux.flux_instance()", ("scope", "shared", "autouse", "name"))
    axes = resolve_settings.axes_of(keywords)
    variants = resolve_settings.variants(keywords)
    params = variants if axes else None
    ids = [resolve_settings.identify(variant, axes) for variant in variants] if axes else None
    if scope not in options.SCOPES:
        raise pytest.UsageError(f"flux: scope={scope!r}: one of {', '.join(options.SCOPES)} is expected")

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
    """``pytest.mark.flux(size=4)`` with keywords that type checkers know: ``@pytest_flux.mark(size=4)``.

    Keywords are those of Settings. With a list of values, the test runs once for each value. With ``fresh=True``, the
    test gets an instance that no other test uses, even if ``--flux-scope`` shares instances.
    """
    return pytest.mark.flux(**given) if size is None else pytest.mark.flux(size, **given)


def _provide(
    request: pytest.FixtureRequest, given: dict[str, Any], *, shared: bool
) -> Generator[FluxInstance, None, None]:
    pool = pool_of(request.config)
    from pytest_flux.plugin.fixture_setup import provide

    return provide(pool, request, given, shared=shared)
