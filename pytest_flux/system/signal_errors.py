"""Tell the exception of a program's signal handler, such as its timeout, from the errors of our own code."""

from __future__ import annotations


def is_from_signal_handler(error: BaseException) -> bool:
    """Whether a handler has raised ``error``. Python passes a handler the frame that it has interrupted."""
    entry = error.__traceback__
    while entry is not None and entry.tb_next is not None:
        interrupted, entry = entry.tb_frame, entry.tb_next
        for value in entry.tb_frame.f_locals.values():
            # The handler may take *args.
            if value is interrupted or (type(value) is tuple and value and value[-1] is interrupted):
                return True
    return False
