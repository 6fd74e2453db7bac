"""Resolve the relative paths in a value, as the column ``relative_to`` of its setting says."""

# ruff: noqa: ANN401 - the type of a value depends on its setting

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import pytest

from pytest_flux.instance.setting_table.path_kinds import Path, PathOrFlag, Paths, is_path, split_paths
from pytest_flux.instance.setting_table.row import Setting
from pytest_flux.plugin.session.state import state_of
from pytest_flux.system.unpatched import os

_FLAGS = {"true": True, "false": False, "no": False, "off": False, "0": False}
"""Only one word is true, so that a missing directory such as ``1`` cannot stand for the system instance's state."""

_SECOND_PATH = r"\n|,\s|[\s,](\.{0,2}|~\w*)/"
"""A name may contain a space or comma, so these count only before the start of another path."""


def of_option(setting: Setting, value: Any, base: Any, config: pytest.Config) -> Any:
    """Resolve the value of an option or ini key. ``base`` is the ``pathlib.Path`` of its source's directory.

    Raises UsageError.
    """
    if isinstance(setting.kind, Path):
        value = _interpret(setting, value, base, config)
        for path in value if isinstance(value, tuple) else (value,):
            _reject_odd_path(setting, path, base)
    elif setting.name == "broker" and isinstance(value, str):
        value = _expand_home(value, config)
    if setting.relative_to != "source":
        return _find(setting, value, [base])
    if isinstance(value, tuple):
        return tuple(path and str(base / path) for path in value)
    return str(base / value) if value else setting.default


def _reject_odd_path(setting: Setting, path: object, base: Any) -> None:
    """A missing directory is often created, so nothing else would notice that its name is a mistake."""
    if not isinstance(path, str) or not path:
        return
    whole = base / path
    missing = str(whole.relative_to(next(filter(os.path.exists, [whole, *whole.parents]))))
    if missing.startswith(("'", '"')):
        advice = "remove the quotes, which would be part of the path"
    elif not re.search(_SECOND_PATH, missing):
        return
    elif isinstance(setting.kind, Paths):
        advice = "separate several paths with commas"
    else:
        advice = "expected only one path"
    raise pytest.UsageError(f"{setting.option}, {setting.key}: {path!r}: {advice}")


def _expand_home(path: str, config: pytest.Config) -> str:
    """Use the home directory of the session's start, because tests patch HOME."""
    if path.partition("/")[0] != "~":
        return os.path.expanduser(path)
    home: bytes | str | None = state_of(config).home
    if home is None:
        import pwd

        try:
            home = pwd.getpwuid(os.getuid()).pw_dir
        except KeyError:
            return path
    return os.fsdecode(home).rstrip("/") + path[1:] or "/"


def _interpret(setting: Setting, value: Any, base: Any, config: pytest.Config) -> Any:
    """Expand ``~``, as no shell does after ``--option=``. An existing path is never read as a list or flag."""
    if isinstance(value, tuple):
        return tuple(_expand_home(path, config) for path in value)
    if not isinstance(value, str):
        return value
    path = _expand_home(value, config)
    if os.path.exists(base / path):
        return path
    if isinstance(setting.kind, PathOrFlag) and not os.path.exists(path):
        return _FLAGS.get(value.lower(), path)
    if isinstance(setting.kind, Paths) and (words := split_paths(value)) != [value]:
        return _interpret(setting, tuple(words), base, config)
    return path


def of_keyword(setting: Setting, value: Any, node: pytest.Item | pytest.Collector) -> Any:
    """Look next to the test's file, in the directories above it, and in the one where pytest was started."""
    if setting.relative_to == "cwd":
        return value
    places = [*_directories_above(node), node.config.rootpath, node.config.invocation_params.dir]
    if isinstance(node, pytest.Collector) and (item := state_of(node.config).item) is not None:
        # The node of a package or session fixture is no file. The test comes last, since it is only the first user.
        places += _directories_above(item)
    return _find(setting, value, places)


def _directories_above(node: pytest.Item | pytest.Collector) -> list[os.PathLike[str]]:
    return [place for place in node.path.parents if place.is_relative_to(node.config.rootpath)]


def _find(setting: Setting, value: Any, places: Sequence[os.PathLike[str]]) -> Any:
    """The first candidate that exists. Otherwise the value stays as it is, for the error of the code that uses it."""
    if isinstance(value, tuple):
        return tuple(_find(setting, path, places) for path in value)
    if setting.relative_to == "cwd" or not is_path(value) or not value:
        return value
    first = [value] if setting.relative_to == "cwd, then source" else []
    return next(filter(os.path.exists, [*first, *(os.path.join(place, value) for place in places)]), value)
