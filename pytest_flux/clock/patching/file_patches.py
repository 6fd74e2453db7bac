"""Replacements that show the times of files in virtual time (``clock/following/file_times.py``)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.clock.following.current import Builtin, active_follower, before_effect, caller, current, followers
from pytest_flux.clock.following.monotonic import continued
from pytest_flux.clock.following.packages import is_real
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places

_TIMES = {7: "st_atime", 8: "st_mtime", 9: "st_ctime"}
"""The times of a ``stat_result``, by their indexes."""

_WALKERS = ("os", "glob", "pathlib")
"""Modules that scan directories without looking at times."""


_CHANGES = frozenset(("open", "os.rename", "os.remove", "os.rmdir", "os.symlink", "os.link", "os.truncate"))


def note_file_change(event: str, arguments: tuple[Any, ...]) -> None:
    """An audit hook. Creating or removing a file involves no write, but the test may be waiting for it."""
    # An exiting Python sets our globals to None. An error would abort the audited call.
    if _CHANGES and event in _CHANGES and (event != "open" or arguments[2] & os.O_CREAT):
        for follower in followers:
            follower.end_local_jumps()


def _translate(result: Any) -> Any:  # noqa: ANN401
    follower = active_follower()
    has_outlived = follower is None and continued.date_offset is not None and bool(followers)
    follower = followers[0] if has_outlived else follower
    if follower is None or follower.file_times is None or waiting.real_time.depth:
        return result
    kind, (indexed, named) = result.__reduce__()
    indexed, now, real = list(indexed), follower.now * 1000, time.time_ns()
    follower.file_times.refresh()
    for index, name in _TIMES.items():
        stamp = named[f"{name}_ns"]
        if has_outlived:
            # A task that has outlived the block keeps the instance's date, which now passes in real time.
            now = continued.time_ns() - max(real - stamp, 0)
        stamp = named[f"{name}_ns"] = follower.file_times.to_virtual(stamp, now, real)
        indexed[index], named[name] = stamp // 1_000_000_000, stamp // 1_000_000_000 + stamp % 1_000_000_000 * 1e-9
    return kind(indexed, named)


def _replace_stat(original: Callable[..., Any]) -> Builtin:
    def stat(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        result = original(*arguments, **keywords)
        # realpath() examines each component of a path. getmtime() and its relatives are in another module.
        return result if is_real(user := caller(2)) or user == "posixpath" else _translate(result)

    return Builtin(original, stat)


def _replace_stamping(original: Callable[..., Any]) -> Builtin:
    """These functions stamp a file without writing, and the driver must log the moment."""

    def stamp(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        if current() is not None:
            before_effect()
        return original(*arguments, **keywords)

    return Builtin(original, stamp)


def _replace_utime(original: Callable[..., None]) -> Builtin:
    def utime(path: Any, times: Any = None, **keywords: Any) -> None:  # noqa: ANN401
        # This checks the arguments.
        original(path, times, **keywords)
        follower = active_follower()
        if follower is None or follower.file_times is None or (times is None and "ns" not in keywords):
            return
        moments = keywords["ns"] if times is None else [_nanoseconds_of(seconds) for seconds in times]
        follower.file_times.refresh()
        now, real = follower.now * 1000, time.time_ns()
        keywords["ns"] = tuple(follower.file_times.make_stamp(moment, now, real) for moment in moments)
        original(path, **keywords)
        if moments[1] > now and (name := _absolute_path(path, keywords.get("dir_fd"))):
            follower.file_times.note_future(name, keywords["ns"][1], moments[1])

    return Builtin(original, utime)


def _absolute_path(path: Any, directory: int | None) -> str:  # noqa: ANN401
    """The path that a function of `os` would use; empty if only a descriptor is known, and there is no /proc."""
    descriptor = path if isinstance(path, int) else directory
    try:
        base = "" if descriptor is None else os.readlink(f"/proc/self/fd/{descriptor}")
    except OSError:
        return ""
    return base if isinstance(path, int) else os.path.abspath(os.path.join(base, os.fsdecode(path)))


def _nanoseconds_of(seconds: float) -> int:
    whole, fraction = divmod(seconds, 1)
    return int(whole) * 1_000_000_000 + int(fraction * 1e9)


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


def _os_places(module: Any) -> Iterator[Place]:  # noqa: ANN401
    original = module.scandir

    def scan(*arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        entries, user = original(*arguments, **keywords), caller(2)
        return entries if is_real(user) or user.partition(".")[0] in _WALKERS else _Scan(entries)

    yield module, "scandir", Builtin(original, scan)
    for name in ("stat", "lstat", "fstat"):
        yield module, name, _replace_stat(getattr(module, name))
    yield module, "mkdir", _replace_stamping(module.mkdir)
    yield module, "utime", _replace_stamping(_replace_utime(module.utime))


def _pathlib_places(pathlib: Any) -> Iterator[Place]:  # noqa: ANN401
    """Python 3.10 keeps a reference to ``os.stat``."""
    accessor = getattr(pathlib, "_NormalAccessor", None)
    if accessor is not None and not isinstance(accessor.stat, Builtin):
        yield accessor, "stat", _replace_stat(accessor.stat)


def _import_places(machinery: Any) -> Iterator[Place]:  # noqa: ANN401
    """A .pyc file records the second of its source, and a real second may contain hours. Older files keep theirs."""
    original = machinery.SourceFileLoader.path_stats

    def path_stats(self: Any, path: str) -> Any:  # noqa: ANN401
        stats, follower = original(self, path), active_follower()
        if follower is not None and (times := follower.file_times) is not None:
            times.refresh()
            if times.is_recent(stamp := _nanoseconds_of(stats["mtime"])):
                stats["mtime"] = times.to_virtual(stamp, follower.now * 1000, time.time_ns()) / 1e9
        return stats

    yield machinery.SourceFileLoader, "path_stats", path_stats


FILE_PLACES: Places = {"os": _os_places, "pathlib": _pathlib_places, "_frozen_importlib_external": _import_places}
