"""`flux admin system-scripts`: show the prolog, the epilog and housekeeping."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.commands.argument_values import color_is_on
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.jobtap import PERILOG

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

_DIM, _RED, _GREEN, _YELLOW = 2, 31, 32, 33


def system_scripts(options: Options, context: Context) -> int:
    """Print the state of each kind of script, with its command or the files that flux-imp would run."""
    with context.open() as flux:
        tables = flux.rpc("config.get").get().get("job-manager", {})
        active = _active_perilog(flux, tables)
        directories = flux.rpc("broker.conf-builtin", {"keys": ["libexecdir", "confdir"]}).get()["values"]
    listing = _Listing(directories, verbose=options.has("verbose"), color=color_is_on(options, context))
    for name in ("prolog", "epilog"):
        table = (tables if active is None else active).get(name) or {}
        per_rank = table.get("per-rank", table.get("per_rank", False))
        print(*listing.describe(name, table, f"per-rank={str(per_rank).lower()}", active is not None), sep="\n")
    table = tables.get("housekeeping") or {}
    release = f"release after {table['release-after']}" if table.get("release-after") else "batch release"
    print(*listing.describe("housekeeping", table, release, True), sep="\n")
    return 0


def _active_perilog(flux: Flux, configured: dict[str, Any]) -> dict[str, Any] | None:
    """The settings that the plugin uses; None if it is not loaded. Guests cannot ask, and assume that it is."""
    try:
        active: dict[str, Any] = flux.rpc("job-manager.jobtap-query", {"name": PERILOG}).get()["conf"]
    except FluxError as error:
        if error.errnum != errno.EPERM:
            return None
        print(f"Warning: only instance owner can query {PERILOG} status", file=sys.stderr)
        return configured
    return active


class _Listing:
    def __init__(self, directories: dict[str, str], *, verbose: bool, color: bool) -> None:
        self._system, self._site = (
            os.environ.get(f"FLUX_SYSTEM_SCRIPTS_{key.upper()}", directories[key])
            for key in ("libexecdir", "confdir")
        )
        self._is_verbose = verbose
        self._has_color = color

    def _in_color(self, color: int, text: str) -> str:
        return f"\033[{color}m{text}\033[0m" if self._has_color else text

    def describe(self, name: str, table: dict[str, Any], detail: str, is_active: bool) -> Iterator[str]:
        if table and not is_active:
            yield f"▸ {name}: {self._in_color(_YELLOW, 'configured but inactive')}"
            yield self._in_color(_YELLOW, "  (perilog plugin not loaded)")
            return
        if table:
            yield f"▸ {name}: {self._in_color(_GREEN, 'enabled')} ({detail})"
            command = table.get("command") or ["flux-imp", "run", name]
            if command[0].endswith("flux-imp") and command[1:3] == ["run", name]:
                yield from self._list_directories(name, with_empty=True)
            else:
                yield f"  command: {' '.join(command)}"
        else:
            yield f"▸ {name}: {self._in_color(_YELLOW if self._is_verbose else _DIM, 'not configured')}"
            if self._is_verbose:
                yield from self._list_directories(name, with_empty=False)
        yield ""

    def _list_directories(self, name: str, *, with_empty: bool) -> Iterator[str]:
        yield from self._list_directory("system:", f"{self._system}/{name}.d", with_empty=with_empty)
        single = f"{self._site}/system/{name}"
        if os.path.isfile(single):
            yield f"  {self._in_color(_DIM, 'site:')}"
            note = self._in_color(_DIM, "(legacy, skips site scripts)")
            yield f"    {self._executable_mark(single, '✗')} {single} {note}"
        else:
            yield from self._list_directory("site:", f"{single}.d", with_empty=with_empty)

    def _list_directory(self, label: str, directory: str, *, with_empty: bool) -> Iterator[str]:
        try:
            names = sorted(entry.name for entry in os.scandir(directory) if entry.is_file())
        except OSError:
            names = []
        if names or with_empty:
            yield f"  {self._in_color(_DIM, label)} {self._in_color(_DIM, directory)}"
        for name in names:
            yield f"    {self._executable_mark(f'{directory}/{name}', '✗ not executable')} {name}"
        if with_empty and not names:
            yield self._in_color(_DIM, "    (no scripts)")

    def _executable_mark(self, path: str, otherwise: str) -> str:
        return self._in_color(_GREEN, "✓") if os.stat(path).st_mode & 0o111 else self._in_color(_RED, otherwise)
