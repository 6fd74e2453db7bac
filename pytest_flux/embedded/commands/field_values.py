"""Values of output fields that treat a format spec as flux-core's objects do, unlike plain text."""

from __future__ import annotations

from pytest_flux.protocol.fluid import encode_fluid


class _Missing(str):
    """An annotation that a job lacks, or a statistic of a job that is not an instance. It fits any type of spec."""

    __slots__ = ()

    def __repr__(self) -> str:
        return ""

    def __format__(self, spec: str) -> str:
        return format("", spec.rstrip("bcdoxXeEfFgGn%"))


MISSING = _Missing()


class JobId(int):
    """The field ``id``: F58 without a format spec, and a number with one."""

    __slots__ = ()

    def __str__(self) -> str:
        return encode_fluid(self, "f58")


class Composite(str):
    """The text of a list, table, set or URI, which takes a width only after ``!s`` or with the suffix ``h``."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)

    def __format__(self, spec: str) -> str:
        if spec:
            raise ValueError(f"the format spec {spec!r} needs text or a number: convert the field with !s")
        return str(self)
