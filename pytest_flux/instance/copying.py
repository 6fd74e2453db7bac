"""Copies of the arguments that we keep. Unlike ``copy.deepcopy``, this accepts any mapping, and generators."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any


def copy_containers(value: Any) -> Any:  # noqa: ANN401 - of any type
    """Copy nested mappings, lists and tuples, so that neither we nor the caller can change the other's value.

    An iterator becomes a list, which can be read more than once.
    """
    if isinstance(value, Mapping):
        return {key: copy_containers(each) for key, each in value.items()}
    if isinstance(value, (list, Iterator)):
        return [copy_containers(each) for each in value]
    if isinstance(value, tuple):
        return tuple(copy_containers(each) for each in value)
    return value
