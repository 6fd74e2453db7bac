"""Tell the user about planned faults that never happened."""

from __future__ import annotations

import warnings

from pytest_flux.system import notices


def notify(text: str) -> None:
    """Pass a notice to the plugin or, outside pytest, issue it as a warning."""
    if notices.listeners:
        notices.notify("missed_faults", text)
    else:
        warnings.warn(text, stacklevel=2)
