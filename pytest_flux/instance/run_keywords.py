"""The arguments of :meth:`FluxInstance.run`, for type checkers and for the error about a job's keyword."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import IO, TYPE_CHECKING, Any, TypedDict

from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client.timeouts import Timeout

_Word = str | bytes | os.PathLike[str]
Arguments = str | os.PathLike[str] | Sequence[_Word]


class RunKeywords(TypedDict, total=False):
    """The keywords of ``subprocess.run``, except ``text`` and ``input``, whose types depend on each other."""

    check: bool
    timeout: Timeout | None
    env: Mapping[str, _Word] | None
    cwd: _Word | None
    shell: bool
    executable: _Word | None
    capture_output: bool
    stdin: int | IO[Any] | None
    stdout: int | IO[Any] | None
    stderr: int | IO[Any] | None
    encoding: str | None
    errors: str | None
    universal_newlines: bool | None
    bufsize: int
    pipesize: int
    close_fds: bool
    pass_fds: Collection[int]
    preexec_fn: Callable[[], object] | None
    restore_signals: bool
    start_new_session: bool
    process_group: int | None
    user: str | int | None
    group: str | int | None
    extra_groups: Iterable[str | int] | None
    umask: int


def check_keywords(options: Mapping[str, object]) -> None:
    """Raise TypeError for a keyword that only :meth:`FluxInstance.submit` has. ``subprocess`` rejects the others."""
    for name in options:
        if name not in RunKeywords.__annotations__ and name not in ("text", "input"):
            from pytest_flux.instance.submission import SubmitKeywords

            if name in SubmitKeywords.__annotations__:
                raise TypeError(f"run(): {name}= is for jobs, but run() starts no job; use submit(..., {name}=...)")
