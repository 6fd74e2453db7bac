from __future__ import annotations

import pytest


@pytest.fixture
def notices(monkeypatch):
    """What the user is told about faults that never happened."""
    found = []

    def listener(finding):
        if finding.code == "missed-fault":
            found.append(str(finding))

    monkeypatch.setattr("pytest_flux.findings.listeners", [listener])
    return found
