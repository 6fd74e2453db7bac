"""The output of an instance: one file, whose lines can be sorted by writer."""

from __future__ import annotations

import re

from pytest_flux.protocol.idset import encode_idset
from pytest_flux.system.unpatched import open, os, tempfile

LAUNCHER = "launcher and programs"
"""The writer of lines that are not marked with a rank."""

NORMAL_BOOT = "(normal boot)"

_LAST_LINES = 20
_MAX_WRITERS = 8
# A line that a broker writes to standard error (flux-broker-attributes(7)): APPNAME.SEVERITY[RANK], perhaps after a
# timestamp.
_PREFIX = r"^(?:<\d+>|\S+ +\d+ [\d:.]+ \S+ \d{4} |\S+T[\d:.]+\S* )?[\w-]+"
_RANKED = re.compile(rf"{_PREFIX}\.\w+\[(\d+)\]: ")

_ERROR = re.compile(r"\b[\w-]+\.(?:emerg|alert|crit|err)\[\d+\]: ")
# Example: "broker.info[0]: quorum-full: quorum->run 21.0ms"
_TRANSITION = re.compile(r"\[(\d+)\]: [\w-]+: [\w-]+->([\w-]+) [\d.,]+\w+$", re.MULTILINE)
# The line that a broker logs about its boot.
_BOOTS = re.compile(rf"{_PREFIX}\.info\[[^]]*\]: boot: rank=\d+ size=\d+$")
_ROUTINE = re.compile(rf"{_PREFIX}\.(?:info|debug)\[\d+\]: ")
# The line that rank 0 logs when it receives SIGTERM, the signal that stops an instance.
_SIGNALLED = re.compile(rf"{_PREFIX}\.info\[0\]: signal 15$", re.MULTILINE)
_EXPLAINS_NOTHING = re.compile(r"^<[67]>|\bexited with rc=|^\s*$|^flux-start: recovering a copy of ")


def _open(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)


class LogText(str):
    """The text of a log. It may also be called like a method: ``log`` and ``log()`` are the same."""

    __slots__ = ()

    def __call__(self) -> str:
        """The text."""
        return str(self)


class InstanceLog:
    """Output and errors of all processes of an instance, in a file at ``path``, or in an unnamed file."""

    def __init__(self, path: str | None = None) -> None:
        self.path = path
        if path is None:
            self._file = tempfile.TemporaryFile(buffering=0)
        else:
            self._file = open(path, "a+b", buffering=0, opener=_open)
        self._final: bytes | None = None

    def fileno(self) -> int:
        """The descriptor to which processes write."""
        return self._file.fileno()

    def position(self) -> int:
        """The present end of the log. Pass it to :meth:`text` as start."""
        return len(self._final) if self._final is not None else os.fstat(self._file.fileno()).st_size

    def text(self, start: int = 0, end: int | None = None) -> str:
        """The text between two positions."""
        end = self.position() if end is None else end
        if self._final is not None:
            return self._final[start:end].decode(errors="replace")
        return os.pread(self._file.fileno(), max(end - start, 0), start).decode(errors="replace")

    @property
    def is_closed(self) -> bool:
        """Whether the log is complete."""
        return self._final is not None

    def close(self) -> None:
        """Close the file and keep its content in memory."""
        if self._final is None:
            final = os.pread(self._file.fileno(), self.position(), 0)
            self._file.close()
            self._final = final


def by_writer(text: str) -> dict[str, list[str]]:
    """Sort lines by writer: ``rank N`` in the order of ranks, then LAUNCHER."""
    writers: dict[str, list[str]] = {}
    for line in text.splitlines():
        match = _RANKED.match(line)
        writers.setdefault(f"rank {match[1]}" if match else LAUNCHER, []).append(line)
    return {name: writers[name] for name in sorted(writers, key=_order)}


def _order(writer: str) -> tuple[bool, int]:
    return (True, 0) if writer == LAUNCHER else (False, int(writer.rpartition(" ")[2]))


def without_boots(writers: dict[str, list[str]]) -> dict[str, list[str]]:
    """Shorten logs: one line replaces a normal boot, and a normal shutdown is left out.

    All ranks that have logged nothing but a normal boot share one entry.
    """
    shown, quiet = {}, []
    for writer, lines in writers.items():
        if writer == LAUNCHER:
            lines = [line for line in lines if not _BOOTS.search(line)]
        # A boot logs two changes of state. Search for either, because a part of a log may have only one of them.
        runs = _find(lines, "quorum->run") or _find(lines, "init->quorum")
        stops = _find(lines, "run->cleanup") or len(lines) + 1
        rest = [line for place, line in enumerate(lines) if runs <= place < stops or not _ROUTINE.search(line)]
        if runs and not rest:
            quiet.append(int(writer.removeprefix("rank ")))
        elif rest:
            shown[writer] = [NORMAL_BOOT, *rest] if runs else rest
    if quiet:
        noun = "rank" if len(quiet) == 1 else "ranks"
        shown[f"{noun} {encode_idset(quiet)}"] = [NORMAL_BOOT]
    return shown


def without_shutdown(text: str) -> str:
    """Remove the info and debug messages that brokers have logged since the signal that stopped the instance."""
    signalled = _SIGNALLED.search(text)
    if signalled is None:
        return text
    later = text[signalled.start() :].splitlines(keepends=True)
    return text[: signalled.start()] + "".join(line for line in later if not _ROUTINE.search(line))


def _find(lines: list[str], change: str) -> int:
    """The number of the first line with this change of a broker's state; 0 if there is none."""
    return next((number for number, line in enumerate(lines, 1) if f": {change} " in line), 0)


def tail(text: str) -> str:
    """The last lines of each writer, under headings. If there are many writers, only the most important ones."""
    writers = by_writer(text)
    shown = _most_relevant(writers)
    last = {name: "\n".join(lines[-_LAST_LINES:]) for name, lines in writers.items() if name in shown}
    parts = [f"--- {name} ---\n{lines}" for name, lines in last.items()]
    if len(shown) < len(writers):
        parts.append(f"(and the logs of {len(writers) - len(shown)} more ranks)")
    return "\n".join(parts)


def _most_relevant(writers: dict[str, list[str]]) -> set[str]:
    """The most important writers: launcher and rank 0 first, then ranks with errors, then other ranks."""

    def order(name: str) -> tuple[bool, bool]:
        return (name not in (LAUNCHER, "rank 0"), not any(_ERROR.search(line) for line in writers[name]))

    return set(sorted(writers, key=order)[:_MAX_WRITERS])


def startup_error(text: str) -> str:
    """The last line of the launcher, or of a program, that explains why an instance did not start; else empty."""
    lines = by_writer(text).get(LAUNCHER, [])
    return next((line for line in reversed(lines) if not _EXPLAINS_NOTHING.search(line)), "")


def progress(text: str, size: int) -> str:
    """How far each rank got while the instance was starting: a line for each state, from the log."""
    states: dict[str, list[int]] = {}
    reached = {int(rank): state for rank, state in _TRANSITION.findall(text)}
    for rank in range(size):
        state = reached.get(rank)
        states.setdefault(f"in state {state}" if state else "not started, or no state logged", []).append(rank)
    return "\n".join(
        f"{'rank' if len(ranks) == 1 else 'ranks'} {encode_idset(ranks)}: {state}" for state, ranks in states.items()
    )
