"""Keep the test's own Python code from changing a real file through a link in a sandbox.

Jobs create links such as ``latest -> PROJECT/results``. In the sandbox they lead to a copy, but the test runs
outside, where they lead to the original. A subclass of Path could not prevent that, because shutil joins strings. So
an audit hook (PEP 578) follows the path of each change as the kernel will. It refuses the change if a link leads to
a place that jobs cannot change. That concerns the links in the sandbox's own directory, and in those that ``path()``
has returned. Elsewhere, as in the rest of ``tmp_path``, the test uses real names and links of its own.

The hook also tells ``read_only.py`` when the test is about to change a directory, and lets ``originals.py`` and
``existing_files.py`` refuse the changes that the function of a stand-in and the test itself make. Even without
a sandbox, a function may have a check of its own (``instance/programs/launch_directory.py``).

A hook cannot be removed. It returns immediately once all sandboxes are gone, and their tests have ended.

Links are guarded from the first call of ``path()``. The hook cannot see subprocesses or C libraries, and misses paths
from ``resolve()`` or ``readlink()``, ``os.mkfifo()``, and changes of attributes through a file that is open for
reading. It wrongly refuses a write through a link to ``/dev/stdout`` or ``/dev/stderr`` if that stream is a real
file.
"""

from __future__ import annotations

import errno
import stat
import sys
from contextlib import suppress
from types import FrameType
from typing import Any, NamedTuple

from pytest_flux import _host
from pytest_flux.sandbox import existing_files, originals
from pytest_flux.sandbox.link_calls import acts_on_link, wrap_functions
from pytest_flux.sandbox.mounts import MAX_LINKS
from pytest_flux.sandbox.policy import is_within, is_within_any
from pytest_flux.sandbox.read_only import keep_permissions
from pytest_flux.sandbox.view import Sandbox
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.unpatched import _thread, os

_DESCRIPTORS = "/proc/self/fd"
_WITHOUT_DIR_FD = ("pathlib", "tempfile")
"""These call os.open() for the test, always relative to the working directory."""
_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_SINKS = ("/dev/full", "/dev/null", "/dev/zero")
_STREAMS = {"/dev/stdout": 1, "/dev/stderr": 2}


class _Operand(NamedTuple):
    """A path among the arguments of an audit event."""

    path: int
    """The index of the path."""
    dir_fd: int | None = None
    """The index of the descriptor at which a relative path starts."""
    follows_link: bool = False
    """Whether the operation changes the target of a link, rather than the link."""


_CHANGES = {
    "os.chmod": [_Operand(0, 2, follows_link=True)],
    "os.chown": [_Operand(0, 3, follows_link=True)],
    # Whatever is written to a hard link changes its source.
    "os.link": [_Operand(0, 2, follows_link=True), _Operand(1, 3)],
    "os.mkdir": [_Operand(0, 2)],
    "os.remove": [_Operand(0, 1)],
    "os.removexattr": [_Operand(0, follows_link=True)],
    "os.rename": [_Operand(0, 2), _Operand(1, 3)],
    "os.rmdir": [_Operand(0, 1)],
    "os.setxattr": [_Operand(0, follows_link=True)],
    "os.symlink": [_Operand(1, 2)],
    "os.truncate": [_Operand(0, follows_link=True)],
    "os.utime": [_Operand(0, 3, follows_link=True)],
    "shutil.rmtree": [_Operand(0)],
}
_CHANGES_OF_DIRECTORIES = ("os.remove", "os.rename", "os.rmdir")
_REMOVALS = ("os.remove", "os.rmdir", "shutil.rmtree")
_EVENTS = frozenset({*_CHANGES, "open", "os.chdir", "subprocess.Popen"})


class _Route(NamedTuple):
    """Where a path leads outside the sandbox, and through which links."""

    place: str
    links: tuple[str, ...] = ()


def _follow(start: _Route, path: str, follows_link: bool) -> _Route:
    place, links = _Route("/") if os.path.isabs(path) else start
    names = path.split("/")
    while names and len(links) <= MAX_LINKS:
        place = os.path.normpath(os.path.join(place, names.pop(0)))
        if (names or follows_link) and os.path.islink(place):
            target = os.readlink(place)
            links += (place,)
            place = "/" if os.path.isabs(target) else os.path.dirname(place)
            names[:0] = target.split("/")
    return _Route(place, links)


class _Guard:
    """The audit hook, and the sandboxes that it guards."""

    def __init__(self) -> None:
        self._sandboxes: dict[str, Sandbox] = {}
        # For each sandbox, the directories whose links are guarded.
        self._tops: dict[str, tuple[str, ...]] = {}
        # For each sandbox, the last test that has got one of the directories outside it.
        self._tests: dict[str, str] = {}
        # For each sandbox, the links that the test has created while the sandbox's files were gone.
        self._later_links: dict[str, set[str]] = {}
        self._is_installed = False
        self._lock = _thread.allocate_lock()
        # Entering a real directory through a link is harmless, but later paths may be relative to it.
        self._working_directory = _Route("")
        self._opened: dict[str, _Route] = {}

    def add(self, sandbox: Sandbox, directory: str) -> None:
        """Guard the links in a sandbox and in a directory that it shares with the test.

        That lasts as long as the sandbox's files, which may be kept after the instance has stopped. The links in a
        shared directory outlive those files, so they stay guarded until the test ends.
        """
        with self._lock:
            tops = self._tops.get(sandbox.directory, (sandbox.directory,))
            is_new = not is_within_any(directory, tops)
            self._tops[sandbox.directory] = (*tops, directory) if is_new else tops
            if not is_within(directory, sandbox.directory) and _host.current() is not _host.NO_HOST:
                self._tests[sandbox.directory] = _host.current().current_test()
            self._sandboxes[sandbox.directory] = sandbox
            # A new sandbox may have the directory of an earlier one.
            self._later_links[sandbox.directory] = set()
        self.watch()

    def watch(self) -> None:
        """Start to watch the changes that Python code makes."""
        with self._lock:
            wrap_functions()
            if not self._is_installed:
                self._install()

    def _install(self) -> None:
        # Python looks for the attribute __cantrace__ of a hook at every event, even id(). On a bound method, that
        # raises and discards an AttributeError, which takes longer than the call.
        def hook(event: str, arguments: tuple[Any, ...]) -> None:
            # An exiting Python sets our globals to None, and then nothing here can run.
            if (
                _EVENTS
                and event in _EVENTS
                and (self._sandboxes or existing_files.guarded or acting_for.check_change)
            ):
                self._audit(event, arguments, sys._getframe().f_back)

        self._is_installed = True
        sys.addaudithook(hook)

    def _audit(self, event: str, arguments: tuple[Any, ...], caller: FrameType | None) -> None:
        if event == "open" and _is_irrelevant_open(*arguments):
            return
        if event == "subprocess.Popen":
            originals.check_program(cwd=arguments[2])
            return
        self._forget_removed()
        # The test may have mocked a function while it called path().
        wrap_functions()
        try:
            changed = self._routes_of(event, arguments, caller)
        except (OSError, TypeError):
            # For example, the descriptor is closed, or the path is None. The operation has its own way to say so.
            return
        for route in changed:
            if (link := self._escape(route)) and _can_happen(event, route.place):
                raise PermissionError(
                    errno.EACCES,
                    f"the link {link} leads out of the sandbox, to the real {route.place}; pass the file's full name "
                    "to flux_instance.path(), which follows links as jobs do",
                )
            if _can_happen(event, route.place):
                originals.check_change(route.place)
                # With O_EXCL, an existing file stays as it is, and callers expect a FileExistsError.
                if not (event == "open" and arguments[2] & os.O_EXCL):
                    for files in [*existing_files.guarded]:
                        files.check_change(event, route.place)
                if acting_for.check_change is not None:
                    acting_for.check_change(event, route.place)
            if event == "os.symlink":
                self._note_link(route.place)
            if event == "os.chmod":
                keep_permissions(route.place)
            elif event in _CHANGES_OF_DIRECTORIES or not os.path.lexists(route.place):
                self._unlock(os.path.dirname(route.place))
            if event == "os.rename":
                # A directory that moves must be writable itself, because its entry ".." changes.
                self._unlock(route.place)

    def _note_link(self, link: str) -> None:
        for directory, links in [*self._later_links.items()]:
            if not os.path.isdir(directory):
                links.add(link)

    def _unlock(self, directory: str) -> None:
        for sandbox in [*self._sandboxes.values()]:
            sandbox.unlock(directory)

    def _forget_removed(self) -> None:
        for directory in reversed([*self._sandboxes]):
            if os.path.isdir(directory) or self._tests.get(directory) == _host.current().current_test():
                return
            self._sandboxes.pop(directory, None)
            self._tops.pop(directory, None)
            self._tests.pop(directory, None)
            self._later_links.pop(directory, None)
        self._opened.clear()

    def _routes_of(self, event: str, arguments: tuple[Any, ...], caller: FrameType | None) -> list[_Route]:
        """The routes to the files that an operation changes."""
        if event == "os.chdir":
            route = self._route(arguments[0], None, follows_link=True)
            if os.path.isdir(route.place):
                self._working_directory = route if self._escape(route) else _Route("")
            return []
        if event == "open":
            return self._routes_of_open(caller, *arguments)
        follows = not acts_on_link(caller)
        return [
            self._route(arguments[path], None if dir_fd is None else arguments[dir_fd], follows_link and follows)
            for path, dir_fd, follows_link in _CHANGES[event]
        ]

    def _routes_of_open(self, caller: FrameType | None, path: str, mode: str | None, flags: int) -> list[_Route]:
        follows_link = not flags & (os.O_NOFOLLOW | os.O_EXCL)
        routes = [self._route(path, None, follows_link)]
        if mode is None and not os.path.isabs(path) and _package_of(caller) not in _WITHOUT_DIR_FD:
            # The event of os.open() omits dir_fd, so any open directory may be the start.
            for descriptor in map(int, os.listdir(_DESCRIPTORS)):
                with suppress(OSError):
                    if stat.S_ISDIR(os.fstat(descriptor).st_mode):
                        routes.append(self._route(path, descriptor, follows_link))
        if flags & _WRITING:
            return [route for route in routes if not _is_sink(route)]
        self._opened.update({route.place: route for route in routes if self._escape(route)})
        if os.path.isabs(path) and not routes[0].links:
            # Code that uses the real name means the real files.
            for place in [*self._opened]:
                if is_within(place, routes[0].place) or is_within(routes[0].place, place):
                    self._opened.pop(place, None)
        return []

    def _route(self, path: str | bytes | int, dir_fd: int | None, follows_link: bool) -> _Route:
        if isinstance(path, int):
            place = os.readlink(f"{_DESCRIPTORS}/{path}")
            above = (route for route in [*self._opened.values()] if is_within(place, route.place))
            return next(above, _Route(place))._replace(place=place)
        if os.path.isabs(path):
            start = _Route("/")
        elif dir_fd is not None and dir_fd >= 0:
            start = self._route(dir_fd, None, follows_link)
        else:
            start = self._working_directory if self._working_directory.place == os.getcwd() else _Route(os.getcwd())
        return _follow(start, os.fsdecode(path), follows_link)

    def _escape(self, route: _Route) -> str | None:
        """The link by which a route leaves a sandbox, if any."""
        for link in route.links:
            for sandbox in [*self._sandboxes.values()]:
                if link in self._later_links.get(sandbox.directory, ()):
                    continue
                tops = self._tops.get(sandbox.directory, ())
                if is_within_any(link, tops) and sandbox.protects(route.place):
                    return link
        return None


def _can_happen(event: str, place: str) -> bool:
    """Whether a change finds the files that it needs. If not, callers expect the usual FileNotFoundError."""
    return os.path.lexists(place) if event in _REMOVALS else os.path.isdir(os.path.dirname(place))


def _is_sink(route: _Route) -> bool:
    """Whether a route leads to a device or stream that can be written to without changing a real file."""
    return route.place in _SINKS or any(_is_transient(_STREAMS[link]) for link in route.links if link in _STREAMS)


def _is_transient(descriptor: int) -> bool:
    """Whether a descriptor refers to a terminal, a pipe or an unnamed file, such as pytest's capture file."""
    # The name in /proc proves nothing: the file may have another hard link, or be outside our mount namespace.
    status = os.fstat(descriptor)
    is_unnamed = stat.S_ISREG(status.st_mode) and status.st_nlink == 0
    return is_unnamed or stat.S_ISFIFO(status.st_mode) or os.isatty(descriptor)


def _is_irrelevant_open(path: object, mode: str | None, flags: int) -> bool:
    """Whether a file is opened neither for writing, nor by os.open(), whose descriptor may be used as a dir_fd."""
    return isinstance(path, int) or (mode is not None and not flags & _WRITING)


def _package_of(caller: FrameType | None) -> str:
    return "" if caller is None else str(caller.f_globals.get("__name__")).partition(".")[0]


_guard = _Guard()
guard_links = _guard.add
watch_changes = _guard.watch
