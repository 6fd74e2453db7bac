"""Findings about exceptions that never reach the test, because they end another thread or process."""

from __future__ import annotations

from traceback import format_exception_only, walk_tb
from typing import TYPE_CHECKING

from pytest_flux.findings import Finding

if TYPE_CHECKING:
    from threading import ExceptHookArgs

_LONGEST = 300


def describe(error: BaseException) -> str:
    """An exception and the place at which it was raised, in one line."""
    try:
        text = " ".join("".join(format_exception_only(error)).split())[:_LONGEST]
    except Exception:  # noqa: BLE001 - Python cannot format an exception whose __getattr__ fails
        return type(error).__name__
    if calls := list(walk_tb(error.__traceback__)):
        frame, number = calls[-1]
        text += f" ({frame.f_code.co_filename}:{number} in {frame.f_code.co_name})"
    return text


def of_thread(arguments: ExceptHookArgs, program: str = "") -> Finding | None:
    """The finding for a call of ``threading.excepthook``, in the test's process or in ``program``."""
    if arguments.exc_value is None or arguments.thread is None or arguments.exc_type is SystemExit:
        return None
    where = f" of {program}" if program else ""
    return Finding(
        "thread-died", f"thread {arguments.thread.name!r}{where} has died of {describe(arguments.exc_value)}"
    )
