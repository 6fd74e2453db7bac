from __future__ import annotations

import pytest

from pytest_flux import _host


@pytest.fixture
def notices(monkeypatch):
    """What the user is told about faults that never happened."""
    found = []

    def listener(finding):
        if finding.code == "missed-fault":
            found.append(str(finding))

    monkeypatch.setattr(_host.current(), "report", listener)
    return found
