"""Explain behaviour that embedded brokers and commands copy from flux-core, and that surprises its users.

flux-core's own output is obscure in these cases, or there is none. Tools parse that output, so the explanation goes
into the report of the test instead. It is a cause, because a correct test may provoke the behaviour on purpose.
"""

from __future__ import annotations

from pytest_flux import findings


def explain(fact: str, code: str = "flux-pitfall") -> None:
    """Record a cause from a broker or command. ``fact`` includes the fix, which reports omit from a ``remedy``."""
    from pytest_flux.findings import log

    record = findings.forward or log.record
    record(findings.Finding(code, fact))
