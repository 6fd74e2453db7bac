"""Wait statuses, as ``waitpid(2)`` returns them and as ``finish`` events carry them (RFC 21, "Finish Event")."""

from __future__ import annotations

from pytest_flux.protocol.errors import ProtocolError

# The layout is the same on all systems that run Flux. We avoid os.WEXITSTATUS and its siblings, which tests mock.
_SIGNAL_BITS = 0x7F


def _is_signaled(status: int) -> bool:
    return status & _SIGNAL_BITS not in (0, _SIGNAL_BITS)


def exit_code(status: int) -> int:
    """The exit code that a shell reports: that of the process, or 128 plus the number of the signal that killed it.

    Raises ProtocolError if the status is not that of an ended process.
    """
    if _is_signaled(status):
        return 128 + (status & _SIGNAL_BITS)
    if not status & _SIGNAL_BITS:
        return status >> 8 & 0xFF
    raise ProtocolError("unexpected wait(2) status", str(status))


def describe_failure(status: int) -> str:
    """Why a job failed, in the words of flux-core (src/common/libjob/job.c); empty if it succeeded."""
    code = exit_code(status)
    if _is_signaled(status):
        return f"job shell {signal_text(code - 128)}"
    # Shells report a task's signal as 128 plus its number.
    if code > 128:
        return f"task(s) {signal_text(code - 128)}"
    return f"task(s) exited with exit code {code}" if code else ""


def signal_text(signum: int) -> str:
    """The text of ``strsignal(3)``: ``Killed`` for 9; ``Unknown signal 250`` for a number without a signal."""
    # Import late: signal loads enum, and few callers need a text.
    import signal

    try:
        text = signal.strsignal(signum)
    except ValueError:
        text = None
    return text or f"Unknown signal {signum}"


def return_code(status: int | None, *, is_canceled: bool) -> int:
    """The return code that `flux jobs` shows for a finished job. ``status`` is None if the job never ran."""
    if status is None:
        return -128 if is_canceled else 1
    return -(status & 0x7F) or status >> 8 & 0xFF
