"""Evaluate the result of a user-supplied condition."""

from __future__ import annotations

from types import AsyncGeneratorType, CoroutineType, FunctionType, GeneratorType, MethodType


def is_true(value: object, where: str) -> bool:
    """Return the truth value of a condition's result. Raises TypeError if the result is always true."""
    if isinstance(value, (CoroutineType, AsyncGeneratorType)):
        if isinstance(value, CoroutineType):
            # Otherwise Python would also warn that it was never awaited.
            value.close()
        what, fix = "a coroutine", "use a function that is not async"
    elif isinstance(value, (GeneratorType, map, filter, zip)):
        what, fix = "an iterator", "use all() or any()"
    elif isinstance(value, (list, tuple)) and {type(each) for each in value} == {bool} and not all(value):
        what, fix = "a sequence of booleans", "use all() or any()"
    elif isinstance(value, (FunctionType, MethodType)):
        what, fix = f"the function {value.__name__}", "call it"
    else:
        return bool(value)
    raise TypeError(f"{where}: the condition returned {what}, which is always true: {fix}")
