"""The initial state of rank 0: a dump archive (`content.restore`), or the statedir of an earlier instance.

In recovery mode, the instance copies the statedir into its rundir, and uses the copy. So an inspection neither
changes the original nor needs write permission for it. With `broker.recovery-in-place`, it uses the original, as
flux-core does. (For real brokers, ``launcher/recovery/recovery_copy.py`` makes the copy.)

Even a session that only reads makes the job manager post the events of a restart. In place, such writes are
*tentative*: they stay in an open SQLite transaction, which is committed with the user's first change, and otherwise
rolled back. `broker.recovery-rollback` allows starting from an older checkpoint in place, which counts as a change.
"""

from __future__ import annotations

import errno
import os
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.boot.rundir import DATABASE, Cleanup, create_directory
from pytest_flux.embedded.broker.core.log import BrokerLog
from pytest_flux.environment import scratch
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.stdlog import LOG_ERR, LOG_INFO
from pytest_flux.system.directories import is_working_in

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes

_RESTORE = "content.restore"
_STATE = ".state"
_SKIPPED_SHOWN = 10


def is_recovery(attributes: Attributes) -> bool:
    """Whether the instance was only started to inspect its state."""
    return "broker.recovery-mode" in attributes


def _uses_copy(attributes: Attributes) -> bool:
    return is_recovery(attributes) and "broker.recovery-in-place" not in attributes


def is_in_place(attributes: Attributes) -> bool:
    """Whether the instance recovers the statedir itself, not a copy."""
    return is_recovery(attributes) and not _uses_copy(attributes)


def may_roll_back(attributes: Attributes) -> bool:
    """Whether the KVS may start from an older checkpoint. In the original, that loses all later jobs for good."""
    return _uses_copy(attributes) or "broker.recovery-rollback" in attributes


def place(attributes: Attributes) -> tuple[str, bool]:
    """The directory of the content store, and whether it will be removed when the broker ends."""
    if _uses_copy(attributes):
        return f"{scratch.directory_of(attributes.get('rundir') or '')}/.recovery", True
    return attributes.get("statedir") or ".", attributes.get("statedir-cleanup") == "1"


def provide_state(attributes: Attributes, rundir: str, log: BrokerLog) -> list[Cleanup | None]:
    """Create the statedir if it does not exist. In recovery mode, copy its content into the rundir.

    Return the clean-ups of the new directories. Raises FluxError if a database cannot be used.
    """
    if _uses_copy(attributes) and os.path.exists(f"{attributes.get('statedir')}/{DATABASE}"):
        # Do not remove the original statedir at the end: only the copy is temporary.
        attributes.setdefault("statedir-cleanup", "0")
        return [_copy_state(attributes, log)]
    if "statedir" not in attributes:
        attributes.set("statedir", _default_statedir(attributes, rundir))
        attributes.has_default_statedir = True
    made = [create_directory(attributes, "statedir", rundir)]
    return [*made, _copy_state(attributes, log)] if _uses_copy(attributes) else made


def _default_statedir(attributes: Attributes, rundir: str) -> str:
    """A statedir that no earlier instance has used. A rank 0 that its session restarts gets the same one again.

    It is in the rundir: whoever cleans up after a killed broker then removes it too. (flux-core creates a separate
    temporary directory.)
    """
    unused = f"{rundir}/{_STATE}"
    if os.path.lexists(unused):
        unused += f"-{os.urandom(4).hex()}"
    path = _state_of_session(rundir)
    if path is None:
        return unused
    if scratch.directory_of(rundir) != rundir and attributes.get("statedir-cleanup") == "0":
        # The state must outlast the scratch directory.
        try:
            if not os.path.islink(path):
                os.symlink(unused, path)
            return os.readlink(path)
        except OSError as error:
            raise _because(error, path) from None
    return path


def _state_of_session(rundir: str) -> str | None:
    """The temporary statedir, if the rundir is that of a session. Its scratch directory is new with each session."""
    is_of_session = (
        os.path.normpath(os.environ.get("FLUX_START_URI", "").removeprefix("local://")) == f"{rundir}/start"
    )
    return f"{scratch.directory_of(rundir)}/{_STATE}" if is_of_session else None


def _copy_state(attributes: Attributes, log: BrokerLog) -> Cleanup:
    directory = place(attributes)[0]
    try:
        os.mkdir(directory, 0o700)
        cleanup = Cleanup.of(directory)
    except OSError as error:
        raise _because(error, directory) from None
    if _archive(attributes)[0] is None and os.path.exists(f"{attributes.get('statedir')}/{DATABASE}"):
        from pytest_flux.storage.database_copy import IN_PLACE_ADVICE
        from pytest_flux.storage.salvage import copy_state

        try:
            for line in copy_state(attributes.get("statedir") or "", directory):
                log.write(LOG_ERR, f"recovery: {line}")
        except OSError as error:
            cleanup.remove()
            if isinstance(error, FluxError) and error.errnum == errno.ENOSPC:
                raise FluxError(
                    errno.ENOSPC, f"{error.text}, choose another run directory{IN_PLACE_ADVICE}"
                ) from None
            if isinstance(error, FluxError) and error.text:
                raise
            raise _because(error, error.filename or f"cannot copy the statedir to {directory}") from None
    return cleanup


def restore(attributes: Attributes, log: BrokerLog) -> None:
    """Fill the content store from the archive given by `content.restore`. FluxError if that is impossible."""
    path, link = _archive(attributes)
    if path is None:
        return
    from pytest_flux.storage.dump_archive import unpack

    log.write(LOG_INFO, f"restoring content from {path}")
    database = f"{place(attributes)[0]}/{DATABASE}"

    def report_error(line: str) -> None:
        log.write(LOG_ERR, f"{_RESTORE}: {line}")

    try:
        with open(path, "rb") as file:
            restored = unpack(
                file,
                database,
                hash_name=attributes.get("content.hash") or "sha1",
                partial=is_recovery(attributes),
                report_error=report_error,
            )
    except ProtocolError as error:
        raise FluxError(errno.EINVAL, f"{_RESTORE}: {path}: {error}") from None
    except OSError as error:
        raise _because(error, f"{_RESTORE}: {path}") from None
    for line in restored.skipped[:_SKIPPED_SHOWN]:
        report_error(f"{path}: left out: {line}")
    if restored.problem:
        report_error(f"{path}: {restored.problem}: only {restored.keys} keys are recovered")
    log.write(LOG_INFO, f"restored {restored.keys} keys ({restored.blobs} blobs)")
    # If only a copy was restored, the instance that owns the statedir still needs the link for its next start.
    if link is not None and not _uses_copy(attributes):
        os.unlink(link)


def _archive(attributes: Attributes) -> tuple[str | None, str | None]:
    """The path of the archive. For "auto", also the path of the link to the archive: remove the link after use."""
    path = attributes.get(_RESTORE)
    if path != "auto":
        return path or None, None
    link = f"{_state_directory(attributes)}/dump/RESTORE"
    return (os.path.realpath(link), link) if os.path.islink(link) else (None, None)


def dump_directory(attributes: Attributes) -> str:
    """The directory in which `content.dump=auto` creates ``dump``. It is never inside the original of a copy."""
    directory = _state_directory(attributes)
    if not _uses_copy(attributes):
        return directory
    if is_working_in(attributes.get("statedir") or ""):
        return place(attributes)[0]
    return "."


def _state_directory(attributes: Attributes) -> str:
    """The default directory for archives: the statedir, or if that is temporary, the current directory."""
    statedir = attributes.get("statedir")
    # A restarted rank 0 leaves the removal of a temporary statedir to its session.
    is_temporary = statedir == _state_of_session(attributes.get("rundir") or "")
    return statedir if statedir and attributes.get("statedir-cleanup") in (None, "0") and not is_temporary else "."


def banner(attributes: Attributes) -> str:
    """The message that a shell in recovery mode shows at its start."""
    kept = attributes.get("statedir") if attributes.get("statedir-cleanup") == "0" else None
    rows = [(name, attributes.get(name) or "-") for name in ("broker.rc1_path", "broker.rc3_path", "config.path")]
    note = " (a copy: changes will not be preserved)" if _uses_copy(attributes) else ""
    rows.append(("statedir", f"{kept}{note}" if kept else "changes will not be preserved"))
    lines = (
        "+" + "-" * 53,
        "| Entering Flux recovery mode.",
        "| All resources will be offline during recovery.",
        "| Any rc1 failures noted above may result in",
        "|  reduced functionality until manually corrected.",
        "|",
        *(f"| {name:<18} {value}" for name, value in rows),
        "|",
        "| Exit this shell when finished.",
        "+" + "-" * 53,
    )
    return "".join(f"{line}\n" for line in lines)


def _because(error: OSError, what: str) -> FluxError:
    return FluxError(error.errno or errno.EIO, f"{what}: {error.strerror or error}")
