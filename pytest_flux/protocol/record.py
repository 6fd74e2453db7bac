"""A `NamedTuple` that imports neither `typing` nor `collections`.

Importing `typing` takes as long as starting Python, and `collections` a fifth of that, which `flux-start` and each
`flux` command would pay. Type checkers see the real `typing.NamedTuple`. At run time, the metaclass below builds the
kind of class that `collections.namedtuple` does.
"""

from __future__ import annotations

__all__ = ["NamedTuple"]

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NamedTuple
else:
    from pytest_flux.protocol.accelerators import tuple_field

    class _Record(tuple):
        __slots__ = ()

        def __repr__(self) -> str:
            values = ", ".join(f"{name}={value!r}" for name, value in self._asdict().items())
            return f"{type(self).__name__}({values})"

        def __getnewargs__(self) -> tuple:
            return tuple(self)

        def _asdict(self) -> dict[str, object]:
            return dict(zip(self._fields, self, strict=True))

        def _replace(self, /, **changes: object) -> _Record:
            result = tuple.__new__(type(self), map(changes.pop, self._fields, self))
            if changes:
                raise ValueError(f"unexpected field names: {list(changes)}")
            return result

    class _Meta(type):
        def __new__(meta, name: str, bases: tuple[type, ...], namespace: dict[str, object]) -> type:
            if not bases:
                return super().__new__(meta, name, bases, namespace)
            fields = tuple(namespace.pop("__annotations__", ()))
            listed = "".join(f"{field}, " for field in fields)
            # Like namedtuple, generate the constructor: one that takes **kwargs would be several times slower.
            new = eval(f"lambda _cls, {listed}: _new(_cls, ({listed}))", {"_new": tuple.__new__})
            new.__defaults__ = tuple(namespace[field] for field in fields if field in namespace)
            new.__qualname__ = f"{name}.__new__"
            namespace.update({field: tuple_field(index, None) for index, field in enumerate(fields)})
            namespace.update(__new__=new, __slots__=(), __match_args__=fields, _fields=fields)
            return type(name, (_Record,), namespace)

    class NamedTuple(metaclass=_Meta):
        """Base of value classes: annotated names are the fields, in order; assigned values are their defaults."""
