"""Replacements that show the times of files in virtual time (``clock/following/file_times.py``)."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.clock.following.current import Builtin, active_follower, before_effect, caller, current, followers
from pytest_flux.clock.following.monotonic import continued
from pytest_flux.clock.following.packages import is_real
from pytest_flux.clock.following.removal_guard import absolute_path
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places

_TIMES = {7: "st_atime", 8: "st_mtime", 9: "st_ctime"}
"""The times of a ``stat_result``, by their indexes."""

_NOTICEABLE = 1_000_000_000
"""The nanoseconds by which a file must seem older than it is to count as aged."""

_WALKERS = ("os", "glob", "pathlib")
"""Modules that scan directories without looking at times."""


_CHANGES = frozenset(("open", "os.rename", "os.remove", "os.rmdir", "os.symlink", "os.link", "os.truncate"))


def note_file_change(event: str, arguments: tuple[Any, ...]) -> None:
    """An audit hook. Creating or removing a file involves no write, but the test may be waiting for it."""
    # An exiting Python sets our globals to None. An error would abort the audited call.
    if _CHANGES and event in _CHANGES and (event != "open" or arguments[2] & os.O_CREAT):
        for follower in followers:
            follower.end_local_jumps()


def _guard_removal(event: str, arguments: tuple[Any, ...]) -> None:
    # An exiting Python sets our globals to None.
    if event in ("os.remove", "os.rmdir", "shutil.rmtree") and followers:
        guard = followers[0].removal_guard
        if guard is not None:
            # The event of rmtree has no descriptor in Python 3.10, and the others have -1 for none.
            descriptor = arguments[1] if arguments[1:] and arguments[1] != -1 else None
            with waiting.real_time:
                guard.check(arguments[0], descriptor, is_tree=event == "shutil.rmtree")


@functools.cache
def _watch_removals() -> None:
    """An audit hook cannot be removed, so a process gets this one only when it needs it."""
    sys.addaudithook(_guard_removal)


def _translate(result: Any) -> Any:  # noqa: ANN401
    follower = active_follower()
    has_outlived = follower is None and continued.date_offset is not None and bool(followers)
    follower = followers[0] if has_outlived else follower
    if follower is None or follower.file_times is None or waiting.real_time.depth:
        return result
    kind, (indexed, named) = result.__reduce__()
    indexed, now, real = list(indexed), follower.now * 1000, time.time_ns()
    follower.file_times.refresh()
    is_aged = False
    for index, name in _TIMES.items():
        stamp = named[f"{name}_ns"]
        if has_outlived:
            # A task that has outlived the block keeps the instance's date, which now passes in real time.
            now = continued.time_ns() - max(real - stamp, 0)
        real_age = real - stamp
        stamp = named[f"{name}_ns"] = follower.file_times.to_virtual(stamp, now, real)
        is_aged = is_aged or now - stamp > real_age + _NOTICEABLE
        indexed[index], named[name] = stamp // 1_000_000_000, stamp // 1_000_000_000 + stamp % 1_000_000_000 * 1e-9
    if is_aged and follower.removal_guard is not None:
        _watch_removals()
        follower.removal_guard.note_aged(result)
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
        if moments[1] > now and (name := absolute_path(path, keywords.get("dir_fd"))):
            follower.file_times.note_future(name, keywords["ns"][1], moments[1])

    return Builtin(original, utime)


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
