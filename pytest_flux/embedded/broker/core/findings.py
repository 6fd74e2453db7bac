"""Report a finding from a broker to the test whose instance it belongs to, or is nested in."""

from __future__ import annotations

import os

from pytest_flux.findings import Finding, log

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes


def record(attributes: Attributes, finding: Finding) -> bool:
    """Report a finding. Return False if no test receives it."""
    if parent := attributes.get("parent-uri"):
        return log.append(log.path_of(os.environ, parent), finding)
    return log.append(log.path_of({}, attributes.get("local-uri") or ""), finding)
