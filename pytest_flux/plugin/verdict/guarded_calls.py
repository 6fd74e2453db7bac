"""Call the verdict's hooks one feature at a time.

pluggy stops at the first exception, and pytest aborts the whole run for one that escapes while it makes a report.
"""

from __future__ import annotations

import traceback
from typing import TYPE_CHECKING

import pytest

from pytest_flux.client.own_requests import own_requests

if TYPE_CHECKING:
    import pluggy


@own_requests()
def call_each(hook: pluggy.HookCaller, **arguments: object) -> dict[str, str]:
    """Call the implementations of a hook in pluggy's order. Return the text of each exception, by its origin."""
    errors = {}
    for each in reversed(hook.get_hookimpls()):
        try:
            if each.wrapper or each.hookwrapper:
                raise TypeError(f"{hook.name} does not support wrappers")
            each.function(*(arguments[name] for name in each.argnames))
        except pytest.exit.Exception:
            raise
        except (Exception, pytest.fail.Exception, pytest.skip.Exception) as error:  # noqa: BLE001 - returned
            origin = f"{each.function.__module__}.{hook.name}"
            summary = traceback.format_exception_only(error)[0].partition("\n")[0]
            errors[origin] = f"flux: internal error in {origin}: {summary}\n{traceback.format_exc().rstrip()}"
    return errors
