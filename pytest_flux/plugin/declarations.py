"""``pytest_flux.flux_instance()`` and ``pytest_flux.mark()``, with which test modules declare their instances."""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.instance.setting_table.table import SCOPES
from pytest_flux.plugin.reports import wrong_forms
from pytest_flux.plugin.session.tracebacks import is_plain

if TYPE_CHECKING:
    from typing import Unpack

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import FixtureKeywords, MarkerKeywords
    from pytest_flux.protocol.literals import Scope

__tracebackhide__ = is_plain


def define(
    size: int | list[int] | Callable[[Any], int] | None = None,
    /,
    *,
    scope: Scope = "function",
    shared: bool = False,
    autouse: bool = False,
    name: str | None = None,
    **given: Unpack[FixtureKeywords],
) -> Callable[..., Generator[FluxInstance]]:
    """Create a custom instance fixture, as in ``four = pytest_flux.flux_instance(size=4, scope="module")``.

    See :class:`Settings` for the keywords. Passing a list parametrizes the fixture. A function is called with
    pytest's ``request`` to compute the value. With ``shared=True``, the scope is ``session`` and all pytest-xdist
    workers use the same instance. Raises UsageError for an invalid keyword.

    To start an instance inside a test, call the fixture of the same name instead:
    ``flux_instance(size=4, recovery="dump.tar", rundir=tmp_path)``.
    """
    from pytest_flux.plugin.settings import resolve_settings

    keywords = resolve_settings.with_size(size, given)
    resolve_settings.check(keywords, "pytest_flux.flux_instance()", ("scope", "shared", "autouse", "name"))
    axes = resolve_settings.axes_of(keywords)
    variants = resolve_settings.variants(keywords)
    # Parameters are read before the fixture is set up, so they cannot contain functions of its request.
    params = [{key: value for key, value in variant.items() if not callable(value)} for variant in variants]
    ids = [resolve_settings.identify(variant, axes) for variant in variants] if axes else None
    if scope not in SCOPES:
        raise pytest.UsageError(f"flux: scope={scope!r}: valid values: {', '.join(SCOPES)}")

    def keywords_beside(parameter: object) -> dict[str, Any]:
        if not axes:
            return dict(keywords)
        for variant, own in zip(variants, params, strict=True):
            if own is parameter:
                return {key: value for key, value in variant.items() if key not in own}
        # A test's indirect parameter replaces the whole variant.
        return {}

    # In a test class, pytest warns about fixtures that are not static methods, and does not recognize a static method
    # as a generator. So this function is not a generator.
    def provide(*_: object, request: pytest.FixtureRequest) -> FluxInstance:
        from pytest_flux.plugin.instances import run

        steps = run.provide_instance(request, keywords_beside(getattr(request, "param", None)), shared=shared)
        instance = next(steps)
        request.addfinalizer(lambda: next(steps, None))
        return instance

    # `pytest --fixtures` shows the line of this function. It must not show the settings, which can hold secrets.
    caller = sys._getframe(1)
    provide.__doc__ = f"A Flux instance, defined at {caller.f_code.co_filename}:{caller.f_lineno}."
    # See session/definitions.py.
    vars(provide)["flux_keywords"] = keywords
    how: Any = {"scope": "session" if shared else scope, "params": params if axes else None, "ids": ids}
    decorate: Any = pytest.fixture(**how, autouse=autouse, name=name)
    fixture: Callable[..., Generator[FluxInstance]] = decorate(staticmethod(provide))
    wrong_forms.note_definition(caller, size, fixture)
    return fixture


def mark(size: int | list[int] | None = None, /, **given: Unpack[MarkerKeywords]) -> pytest.MarkDecorator:
    """A typed equivalent of ``pytest.mark.flux``, as in ``@pytest_flux.mark(size=4)``.

    The keywords are the settings of the instance (see :class:`Settings`) and those of the test, such as ``fresh``.
    Passing a list parametrizes the test.
    """
    return pytest.mark.flux(**given) if size is None else pytest.mark.flux(size, **given)
