"""Follow an exception back to its causes, because the tested code may have wrapped one of ours."""

from __future__ import annotations


def chain_of(error: BaseException | None) -> list[BaseException]:
    """An error, followed by those that have led to it."""
    chain: list[BaseException] = []
    # The user's exceptions may define __eq__.
    while error is not None and all(error is not each for each in chain):
        chain.append(error)
        error = error.__cause__ or error.__context__
    return chain
