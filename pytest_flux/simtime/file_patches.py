"""Replacements that show the times of files in virtual time (``file_times.py``)."""

from __future__ import annotations

from pytest_flux.simtime.current import Builtin, active_follower, before_effect, caller, current, is_real
from pytest_flux.system import waiting
from pytest_flux.system.unpatched import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any

    from pytest_flux.simtime.replacements import Place, Places

_TIMES = {7: "st_atime", 8: "st_mtime", 9: "st_ctime"}
"""The times of a ``stat_result``, by their indexes."""

_WALKERS = ("os", "shutil", "glob", "pathlib")
"""Modules that scan directories without looking at times."""


def _translate(result: Any) -> Any:  # noqa: ANN401
    follower = active_follower()
    if follower is None or follower.file_times is None or waiting.real_time.depth:
        return result
    kind, (indexed, named) = result.__reduce__()
    indexed, now, real = list(indexed), follower.now, time.time_ns()
    for index, name in _TIMES.items():
        stamp = named[f"{name}_ns"] = follower.file_times.translate(named[f"{name}_ns"], now, real)
        indexed[index], named[name] = stamp // 1_000_000_000, stamp / 1_000_000_000
    return kind(indexed, named)


def _replace_stat(original: Callable[..., Any]) -> Builtin:
    def stat(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        result = original(*arguments, **keywords)
        return result if is_real(caller(2)) else _translate(result)

    return Builtin(original, stat)


def _replace_stamping(original: Callable[..., Any]) -> Builtin:
    """These functions stamp a file without writing, and the driver must log the moment."""

    def stamp(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        if current() is not None:
            before_effect()
        return original(*arguments, **keywords)

    return Builtin(original, stamp)


class _Proxy:
    def __init__(self, original: Any) -> None:  # noqa: ANN401
        self._original = original

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401
        return getattr(self._original, name)

    def __repr__(self) -> str:
        return repr(self._original)


class _Entry(_Proxy):
    """As ``os.DirEntry``, which cannot be subclassed."""

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self._original)

    def __fspath__(self) -> Any:  # noqa: ANN401
        return self._original.path

    def stat(self, *, follow_symlinks: bool = True) -> Any:  # noqa: ANN401
        return _translate(self._original.stat(follow_symlinks=follow_symlinks))


class _Scan(_Proxy):
    """As the result of ``os.scandir``."""

    def __iter__(self) -> _Scan:
        return self

    def __next__(self) -> _Entry:
        return _Entry(next(self._original))

    def __enter__(self) -> Any:  # noqa: ANN401
        return self

    def __exit__(self, *_: object) -> None:
        self._original.close()


def _os_places(os: Any) -> Iterator[Place]:  # noqa: ANN401
    original = os.scandir

    def scan(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        entries, module = original(*arguments, **keywords), caller(2)
        return entries if is_real(module) or module.partition(".")[0] in _WALKERS else _Scan(entries)

    yield os, "scandir", Builtin(original, scan)
    for name in ("stat", "lstat", "fstat"):
        yield os, name, _replace_stat(getattr(os, name))
    for name in ("utime", "mkdir"):
        yield os, name, _replace_stamping(getattr(os, name))


def _pathlib_places(pathlib: Any) -> Iterator[Place]:  # noqa: ANN401
    """Python 3.10 keeps a reference to ``os.stat``."""
    accessor = getattr(pathlib, "_NormalAccessor", None)
    if accessor is not None and not isinstance(accessor.stat, Builtin):
        yield accessor, "stat", _replace_stat(accessor.stat)


FILE_PLACES: Places = {"os": _os_places, "pathlib": _pathlib_places}
