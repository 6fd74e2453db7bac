"""The names that ``plugin.options``, ``plugin.interface`` and ``plugin.essentials`` had, for ``_moved.py``."""

# ruff: noqa: F401, F403 - the imports are the purpose

from __future__ import annotations

from functools import partial

import pytest

from pytest_flux.instance.setting_table.row import Setting
from pytest_flux.instance.setting_table.table import OF_INSTANCE, OPTIONS, SCOPES, WHICH_TESTS
from pytest_flux.plugin.hooks import *
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings.given_settings import assignments, shape_of, show
from pytest_flux.plugin.settings.interface import FAULTS_MARKER, MARKER, add_options, is_any_given, is_given
from pytest_flux.plugin.settings.options import convert, early_value, origin, path_of, value_of

_SINGLE = [each for each in OPTIONS.values() if each.has_ini and not each.kind.is_repeatable]
_TABLES = {"attr": OPTIONS["attrs"], "conf": OPTIONS["conf"]}

SHAPE = tuple(each for each in _SINGLE if each in OF_INSTANCE)
RUN = tuple(each for each in _SINGLE if each not in OF_INSTANCE)
PAIRS = {name: (each.kind.metavar, each.text) for name, each in _TABLES.items()}
COMMANDS = {"show_config": OPTIONS["show_config"].text}
SWEEP = OPTIONS["sweep"].text
KEPT = WHICH_TESTS.choices
conf_of = partial(value_of, name="conf")
wants_bindings = partial(early_value, name="bindings")


def pairs(config: pytest.Config, name: str) -> dict[str, tuple[str, str]]:
    """The values given for ``attr`` or ``conf``, by name, each with its source."""
    return assignments(config, _TABLES[name])
