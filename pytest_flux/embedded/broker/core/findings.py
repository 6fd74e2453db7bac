"""Report a finding from a broker to the test whose instance it belongs to, or is nested in."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.findings import Finding

_TIMEOUT = 10.0


def record(attributes: Attributes, finding: Finding) -> bool:
    """Report a finding. Return False if no test receives it."""
    # Most brokers never report anything.
    from pytest_flux.findings import log

    if parent := attributes.get("parent-uri"):
        # A job that was submitted with --env=-* has lost the variable that names the test's rundir.
        return log.append(log.path_of(os.environ, parent), finding) or any(
            log.append(log.path_of({}, uri), finding) for uri in _ancestors(parent)
        )
    uri = attributes.get("local-uri")
    # The test opens the file only when the instance has started, which is too late for findings about its settings.
    return log.append(log.path_of({}, uri), finding, create=is_fixture(attributes)) if uri else False


def _ancestors(uri: str) -> Iterator[str]:
    """The URIs of the instances around the one at ``uri``. Blocking is safe: they never wait for a nested one."""
    from pytest_flux.client.connection import Connection

    try:
        while uri.startswith("local://"):
            with Connection(uri, timeout=_TIMEOUT) as outer:
                uri = outer.rpc("attr.get", {"name": "parent-uri"}).get()["value"]
            yield uri
    except OSError:
        # The outermost instance has no such attribute.
        return


def is_fixture(attributes: Attributes) -> bool:
    """Whether this is a top-level instance without an initial program, like those that tests start."""
    return "broker.rc2_none" in attributes and not attributes.get("parent-uri")
