"""Values of output fields that look like text, but treat a format spec as flux-core's objects do."""

from __future__ import annotations


class _Missing(str):
    """An annotation that a job lacks, or a statistic of a job that is not an instance. It fits any type of spec."""

    __slots__ = ()

    def __repr__(self) -> str:
        return ""

    def __format__(self, spec: str) -> str:
        return format("", spec.rstrip("bcdoxXeEfFgGn%"))


MISSING = _Missing()


class Composite(str):
    """The text of a list, table or set, which takes a width only after ``!s`` or with the suffix ``h``."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)

    def __format__(self, spec: str) -> str:
        if spec:
            raise ValueError(f"the format spec {spec!r} needs text or a number: convert the field with !s")
        return str(self)
