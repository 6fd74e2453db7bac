"""This process: its descriptors, and what it inherits from its parent."""

from __future__ import annotations

import errno
import sys
from collections.abc import Iterable

from pytest_flux.system.optional_features import allowed_cpus, read_umask, room_for_writing, use_cpus
from pytest_flux.system.sockets import LONGEST_POLL
from pytest_flux.system.unpatched import open, os, select

Surroundings = tuple[str, int, dict[int, tuple[int, int]], frozenset[int]]

#: The first descriptor after standard input, output and error.
FIRST_OTHER = 3
_MANY = 1 << 14


def open_descriptors() -> list[int]:
    """All open descriptors."""
    return [descriptor for descriptor in _possible_descriptors() if _is_open(descriptor)]


def _possible_descriptors() -> Iterable[int]:
    try:
        # This works on Linux and on macOS. One of the descriptors found is that of the listing, which is closed by
        # now.
        return map(int, os.listdir("/dev/fd"))
    except OSError:
        # A container without /proc. Descriptors get the lowest free number, so none will be above this range.
        return range(_MANY)


def keep_to_ourselves() -> None:
    """Make child programs inherit none of the descriptors that are open now, except the standard ones."""
    for descriptor in open_descriptors():
        if descriptor >= FIRST_OTHER:
            os.set_inheritable(descriptor, False)


def close_all_but(kept: int) -> None:
    """Close all descriptors except the standard ones and ``kept``."""
    # Stop at the highest open descriptor: without close_range, Python makes a system call for each possible number.
    last = max(_possible_descriptors())
    os.closerange(FIRST_OTHER, kept)
    os.closerange(max(FIRST_OTHER, kept + 1), last + 1)


def open_standard_descriptors() -> None:
    """Open /dev/null for each standard stream that is closed, so that no other file gets its number.

    Otherwise output for the standard stream would end up in the other file. Python's ``sys.stdout`` and the like,
    which are None if the stream was closed at the start, are set as well.
    """
    for descriptor, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        if not _is_open(descriptor):
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
            if getattr(sys, name) is None:
                setattr(sys, name, open(descriptor, mode, encoding="utf-8", closefd=False))


def _is_open(descriptor: int) -> bool:
    try:
        os.fstat(descriptor)
    except OSError:
        return False
    return True


def is_readable(descriptor: int, timeout: float = 0.0) -> bool:
    """Whether a descriptor has data, or is at end of file, within ``timeout`` seconds."""
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(min(max(timeout, 0), LONGEST_POLL) * 1000))


_stuck: set[int] = set()
"""Descriptors of pipes whose reader did not read in time."""

_WRITE_TIMEOUT_MS = 500
"""How long to wait for a reader, in milliseconds."""


def write_all(descriptor: int, data: bytes) -> None:
    """Write messages to a descriptor, as much as possible without waiting for long.

    If the descriptor is a full pipe, wait a moment for its reader. If the reader does not read, drop this message,
    and drop the next ones without waiting: programs that start an instance may read its output only at the end, or
    never.
    """
    writable = select.poll()
    writable.register(descriptor, select.POLLOUT)
    try:
        while data:
            if not writable.poll(0 if descriptor in _stuck else _WRITE_TIMEOUT_MS):
                _stuck.add(descriptor)
                return
            _stuck.discard(descriptor)
            data = data[os.write(descriptor, data[: room_for_writing(descriptor)]) :]
    except OSError:
        return


# The surroundings of a program: what it inherits from its parent, besides environment and descriptors. A process that
# is forked from a server inherits the server's surroundings, which may differ from those of the user's shell.


def surroundings() -> Surroundings:
    """The working directory (the root if it has been removed), the umask, the limits by kind, the CPUs."""
    from pytest_flux.system.limits import own_limits

    try:
        directory = os.getcwd()
    except FileNotFoundError:
        directory = "/"
    return directory, read_umask(), own_limits(), allowed_cpus()


def take_surroundings(given: Surroundings) -> None:
    """Apply the surroundings of another process. Limits that the system does not let us raise stay as they are."""
    import resource

    directory, umask, limits, cpus = given
    try:
        os.chdir(directory)
    except PermissionError:
        # After `sudo -u`, a process can be in a directory that its user may not enter.
        os.chdir("/")
    os.umask(umask)
    if allowed_cpus() != cpus:
        use_cpus(cpus)
    for kind, limit in limits.items():
        if resource.getrlimit(kind) != limit:
            try:
                resource.setrlimit(kind, limit)
            except (OSError, ValueError):
                continue


def signal_leaderless_group(group: int, signum: int) -> None:
    """Signal what is left of a group whose leader has been reaped. Raises ProcessLookupError if nothing is."""
    try:
        os.kill(group, 0)
    except ProcessLookupError:
        os.killpg(group, signum)
        return
    except PermissionError:
        # A process of another user has the id.
        pass
    # The system reuses the id only after the whole group has exited.
    raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
