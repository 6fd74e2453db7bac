"""Mark the error of a call that an installed Flux cannot serve, but the embedded broker can.

If such an error ends a test with ``broker="auto"``, ``plugin/features/fallback/`` runs the test again. The error
carries the fact, rather than the instance, so that it has no effect if the test or our own code has dealt with the
error.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import TypeVar

    _Error = TypeVar("_Error", bound=BaseException)

_ATTRIBUTE = "_flux_embedded_need"


def needs_embedded(feature: str, error: _Error) -> _Error:
    """Mark and return ``error``. ``feature`` completes the sentence "The test needs the embedded broker for ..."."""
    vars(error)[_ATTRIBUTE] = feature
    return error


def find_need(error: BaseException | None, seen: tuple[int, ...] = ()) -> str | None:
    """The feature with which an error, or one that led to it, is marked. In a group, all errors must be marked."""
    while error is not None and id(error) not in seen:
        seen += (id(error),)
        if _ATTRIBUTE in vars(error):
            return str(vars(error)[_ATTRIBUTE])
        # Python 3.10 has groups only as a backport.
        if any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__):
            needs = [find_need(member, seen) for member in error.exceptions]  # type: ignore[attr-defined]
            return needs[0] if all(needs) else None
        error = error.__cause__ or error.__context__
    return None
