"""Render ``instance/setting_table/generated.py`` from the table of settings. ``reference.py`` writes the result."""

from __future__ import annotations

import json
import textwrap
from collections.abc import Callable, Iterable

from pytest_flux.instance.setting_table.row import Setting
from pytest_flux.instance.setting_table.table import OF_INSTANCE, OF_TEST

MODULE = '''\
"""The settings for type checkers. Do not edit: ``python docs/reference.py`` writes this from ``table.py``."""

# ruff: noqa: E501, RUF036
# fmt: off

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, TypedDict

from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client.timeouts import Timeout

Path = str | os.PathLike[str]


@dataclass(frozen=True, kw_only=True, repr=False, eq=False)
class SettingsFields:
    """The settings of an instance.

{descriptions}
    """

{fields}


class SettingsKeywords(TypedDict, total=False):
    """The keywords of ``start()`` and of ``flux_instance_factory``."""

{of_call}


class MarkerKeywords(TypedDict, total=False):
    """The keywords of ``pytest.mark.flux``. A list of values runs the test once for each value."""

{of_marker}


class FixtureKeywords(TypedDict, total=False):
    """The keywords of a custom fixture. A function is called with its ``request``, and returns the value."""

{of_fixture}
'''


def render() -> str:
    """The source of the module."""
    return MODULE.format(
        descriptions=textwrap.indent(describe(OF_INSTANCE), "    "),
        fields=_declare(OF_INSTANCE, _field),
        of_call=_declare(OF_INSTANCE, _single),
        of_marker=_declare((*OF_INSTANCE, *OF_TEST), _with_list),
        of_fixture=_declare(OF_INSTANCE, lambda each: f"{_with_list(each)} | Callable[[Any], {_single(each)}]"),
    )


def describe(settings: Iterable[Setting]) -> str:
    """The descriptions of keywords, as a list in reStructuredText."""
    items = (f"* ``{each.name}``: {each.doc or each.text}." for each in settings)
    return "\n".join(textwrap.fill(item, 114, subsequent_indent="  ", break_on_hyphens=False) for item in items)


def _declare(settings: Iterable[Setting], annotate: Callable[[Setting], str]) -> str:
    return "\n".join(f"    {each.name}: {annotate(each)}" for each in settings)


def _single(setting: Setting, annotation: str = "") -> str:
    return (annotation or setting.kind.annotation) + (" | None" if setting.default is None else "")


def _with_list(setting: Setting) -> str:
    single = _single(setting)
    if not setting.kind.can_parametrize:
        return single
    # list is invariant, so list[str | None] would reject a variable of the type list[str].
    container = "Sequence" if "|" in single or "Mapping" in single else "list"
    return f"{single} | {container}[{single}]"


def _field(setting: Setting) -> str:
    if setting.default == {}:
        default = "field(default_factory=dict)"
    else:
        default = json.dumps(setting.default) if isinstance(setting.default, str) else repr(setting.default)
    return f"{_single(setting, setting.kind.checked_annotation)} = {default}"
