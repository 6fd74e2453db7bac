"""Run an embedded instance through ``flux-start``."""

from __future__ import annotations

import subprocess
import sys

from tests.launcher.sessions import DEADLINE


def start(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run an instance to its end."""
    command = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", *arguments]
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=DEADLINE, check=False
    )
