"""The arguments of :meth:`FluxInstance.run`, for type checkers."""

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
