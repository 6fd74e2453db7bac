"""Declare the options, ini keys and markers, which every pytest run does. ``options.py`` reads their values."""

from __future__ import annotations

import warnings
from contextlib import suppress
from typing import Any

import pytest

from pytest_flux.instance.setting_table.table import GROUPS, KEYWORDS, OPTIONS

_READ = pytest.StashKey[set[str]]()
UNSET: tuple[Any, ...] = (None, "", [])
MARKER = f"flux({'=, '.join(KEYWORDS)}=): configure flux_instance; a list parametrizes the test"
FAULTS_MARKER = (
    "flux_faults(drain(rank=1, at='3m'), ..., kinds=[]): faults to inject while the test runs, and the kinds of"
    " faults that --flux-bad-days may inject"
)


def add_options(parser: pytest.Parser) -> None:
    """Declare ``--flux-NAME`` and the ini key ``flux_NAME``."""
    for setting in OPTIONS.values():
        kind = setting.kind
        group = parser.getgroup(f"flux-{setting.group}", f"Flux: {GROUPS[setting.group]}")
        arguments = {**kind.argparse, "metavar": kind.metavar} if kind.metavar else kind.argparse
        group.addoption(setting.option, dest=setting.key, default=None, help=setting.help, **arguments)
        if setting.has_ini:
            ini_type: Any = kind.ini_type
            parser.addini(setting.key, setting.help, ini_type, default=[] if kind.is_repeatable else None)


def read_ini(config: pytest.Config, key: str) -> object:
    """Like ``config.getini``, but without pytest's warning about a TOML array for a key that also takes a string."""
    # pytest warns only once. Later calls may come from threads, in which catch_warnings() is not safe.
    if key in config.stash.setdefault(_READ, set()):
        return config.getini(key)
    config.stash[_READ].add(key)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        return config.getini(key)


def is_given(config: pytest.Config, *names: str) -> bool:
    """Whether the command line or an ini file has one of these settings, valid or not."""
    try:
        return any(
            config.getoption(each.key, None) is not None or (each.has_ini and read_ini(config, each.key) not in UNSET)
            for each in (OPTIONS[name] for name in names)
        )
    except TypeError, ValueError, pytest.UsageError:
        return True


def is_given_early(config: pytest.Config, *keys: str) -> bool:
    """Whether one of these options or ini keys is set. This works before pytest has parsed all options."""
    # pytest fills in config.option only after it has imported the conftests.
    early = getattr(config, "known_args_namespace", config.option)
    for key in keys:
        if any(vars(parsed).get(key) not in (None, False) for parsed in (config.option, early)):
            return True
        # The option has no ini setting, or that has an invalid value, which is reported later.
        with suppress(TypeError, ValueError, pytest.UsageError):
            if read_ini(config, key) not in UNSET:
                return True
    return False


def is_any_given(config: pytest.Config) -> bool:
    """Whether the run has any of our settings, valid or not."""
    return is_given(config, *OPTIONS)
