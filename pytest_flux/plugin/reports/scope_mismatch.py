"""Add the remedy to pytest's error about a fixture of wide scope that requests one of ours."""

from __future__ import annotations

import re

import pytest

# pytest has no exception class or hook for this error.
_MISMATCH = re.compile(
    r"ScopeMismatch: .* fixture (?:flux_instance|flux_instance_async|flux_executor) with a (\w+) scoped request"
)

_REMEDY = """

flux: a {scope}-scoped fixture can start an instance of its own:

    @pytest.fixture(scope="{scope}")
    def cluster(flux_instance_factory):
        return flux_instance_factory(size=2)

Or give flux_instance that scope with --flux-scope={scope}."""


def explain(error: BaseException) -> None:
    """Extend the message if it is that of a scope mismatch. pytest may raise the same error for several tests."""
    if isinstance(error, pytest.fail.Exception) and error.msg and (match := _MISMATCH.match(error.msg)):
        remedy = _REMEDY.format(scope=match[1])
        error.msg = error.msg.removesuffix(remedy) + remedy
