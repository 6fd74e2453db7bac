from __future__ import annotations

import pytest


@pytest.fixture
def notices(monkeypatch):
    """What the user is told about faults that never happened."""
    found = []

    def listener(section, text):
        if section == "missed_faults":
            found.append(text)

    monkeypatch.setattr("pytest_flux.system.notices.listeners", [listener])
    return found
