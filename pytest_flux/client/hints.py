"""Suggest the right name to users who type one that they know from another library.

People who write tests know subprocess, docker-py, dask or parsl, and try ``job.logs()`` or ``walltime=``. If we
accepted all these names, everything would have ten names. So everything has one name, and the error about a wrong
name suggests the right one: first from a table of the names in other libraries, then the most similar name.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import ClassVar

EMBEDDED_MARKER = (
    'To use the embedded broker, pass broker="embedded" to start(); for a fixture, '
    'add @pytest.mark.flux(broker="embedded")'
)
"""The end of the error message of a call that real brokers cannot serve."""


def nearest(name: str, known: Collection[str], others: Mapping[str, str] | None = None) -> str:
    """Suggest a known name for a wrong one.

    ``others`` maps our names to the names that other libraries use instead, separated by blanks.
    """
    # Try the original spelling before the lower-case one, because flux submit has both -n and -N.
    for spelling in (name, name.lower()):
        for hint, names in (others or {}).items():
            if spelling in names.split():
                return f"did you mean {hint}?"
    near = most_similar(name, known)
    return f"did you mean {near!r}?" if near else f"valid values: {', '.join(known)}"


def most_similar(name: str, known: Collection[str]) -> str | None:
    """The known name of which ``name`` is a misspelling or a part, if there is one."""
    import difflib

    # With its default cutoff, difflib takes "scope" for "cores", and "alloc" for "clock".
    near = difflib.get_close_matches(name, known, n=1, cutoff=0.75)
    related = [each for each in known if name.lower() in each.lower()]
    return next(iter(near or difflib.get_close_matches(name, related, n=1)), None)


class Hinting:
    """Base class: if an attribute does not exist, the AttributeError suggests the right name (:func:`nearest`)."""

    __slots__ = ()
    _others: ClassVar[Mapping[str, str]] = {}

    if not TYPE_CHECKING:
        # Hide the method from type checkers: otherwise they would accept any attribute.
        def __getattr__(self, name: str) -> object:
            kind = type(self)
            if hasattr(kind, name):
                # The attribute exists, but its property raised AttributeError. Call the property again to raise the
                # same error.
                return object.__getattribute__(self, name)
            text = f"{kind.__name__!r} object has no attribute {name!r}"
            if not name.startswith("_"):
                known = [each for each in sorted(object.__dir__(self)) if not each.startswith("_")]
                text += f": {nearest(name, known, self._others)}"
            raise AttributeError(text)
