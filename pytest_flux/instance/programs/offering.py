"""Put stand-ins into an environment, all at once: one by one, the time would grow with the square of their number."""

from __future__ import annotations

from collections.abc import Iterable, MutableMapping
from typing import Protocol

from pytest_flux.environment.stand_ins.search_path import add_to_path, remove_from_path
from pytest_flux.instance.programs.executable import replace_function
from pytest_flux.system.unpatched import os


class _Program(Protocol):
    path: str

    def _is_available(self) -> bool: ...


def add_programs(environ: MutableMapping[str, str], programs: Iterable[_Program]) -> None:
    """Put the programs of running instances at the front of PATH, the last one first."""
    paths = [program.path for program in programs if program._is_available()]
    add_to_path(environ, *map(os.path.dirname, reversed(paths)))
    for path in paths:
        replace_function(environ, path)


def remove_programs(environ: MutableMapping[str, str], programs: Iterable[_Program]) -> None:
    """Undo :func:`add_programs`."""
    remove_from_path(environ, *(os.path.dirname(program.path) for program in programs))
