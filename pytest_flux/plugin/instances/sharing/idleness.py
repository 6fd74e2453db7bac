"""Decide whether an instance may start or stop in the background, while another test is running.

It may if that test cannot notice: the instance uses only our own directories, and runs nothing but Flux itself. In
doubt the answer is no, which only costs the time of a shutdown.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.errors import FluxError
from pytest_flux.system import process_table

if TYPE_CHECKING:
    from pytest_flux.client.connection import Rpc
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.instance.settings import Settings

_TIMEOUT = 1.0
# The values of these attributes are paths or commands even if they contain no slash.
_PATH_ATTRIBUTES = ("statedir", "rundir", "content.dump", "content.restore", "log-filename")
_OWN_NAMES = ("flux-supervisor", "flux-broker", "flux-shell")
_OWN_COMMANDS = (b"flux-job-validator", b"flux-job-frobnicator", b"flux-module-")


def names_paths(settings: Settings) -> bool:
    """Whether the instance uses a path that the user has chosen, and so may use for something else."""
    if settings.rundir or settings.statedir or settings.recovery or settings.wrap or settings.broker_opts:
        return True
    return any(
        value and (name in _PATH_ATTRIBUTES or name.endswith("_path") or "/" in str(value))
        for name, value in settings.attrs.items()
    )


def is_idle(lifecycle: Lifecycle) -> bool:
    """Whether the rest of the instance's life is invisible to tests."""
    if lifecycle.pid is None:
        # The instance has ended, or is not ours to stop.
        return True
    if names_paths(lifecycle.settings) or lifecycle.run.ends.suspended:
        return False
    try:
        # Look at the processes last: a job that finishes meanwhile may leave a daemon.
        return not _has_work(lifecycle) and all(map(_is_part_of_flux, process_table.descendants(lifecycle.pid)))
    except OSError:
        return False


def _has_work(lifecycle: Lifecycle) -> bool:
    """Whether jobs are active, or the test has requested a dump at shutdown. Raises OSError."""
    client = lifecycle.client
    dump = client.rpc("attr.get", {"name": "content.dump"}, nodeid=0)
    # Listing jobs would make an embedded broker create its job manager, which takes longer than a short test.
    # Its job-ingest service is dormant until the first submission.
    is_dormant = _answer(client.rpc("job-ingest.dormant", {}, nodeid=0)).get("dormant")
    jobs = not is_dormant and _answer(client.rpc("job-manager.list", {"max_entries": 1}, nodeid=0)).get("jobs")
    return bool(_answer(dump).get("value") or jobs)


def _answer(rpc: Rpc) -> dict[str, Any]:
    try:
        return rpc.get(_TIMEOUT)
    except FluxError as error:
        if error.errnum not in (errno.ENOSYS, errno.ENOENT):
            raise
        return {}


def _is_part_of_flux(pid: int) -> bool:
    if process_table.name_of(pid).startswith(_OWN_NAMES):
        return True
    command = process_table.command_of(pid)
    return any(name in command for name in _OWN_COMMANDS) or process_table.has_exited(pid)
