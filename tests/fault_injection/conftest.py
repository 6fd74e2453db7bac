from __future__ import annotations

import pytest


@pytest.fixture
def notices(monkeypatch):
    """What the user is told about faults that never happened."""
    found = []
    monkeypatch.setattr("pytest_flux.fault_injection.notices.listeners", [found.append])
    return found
