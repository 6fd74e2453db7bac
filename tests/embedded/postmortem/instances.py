"""Embedded instances that run a script, and a recorded dump for them to restore."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests.launcher.sessions import DEADLINE
from tests.parity.instances import Engine, Outcome

RECORDED = Path(__file__).parents[2] / "conformance" / "data" / "flux-0.88.0" / "dump.tar"
EMBEDDED = Engine("embedded", os.environ.get("PATH", os.defpath))


def shell(*arguments: str, script: str, cwd: Path, environ: Mapping[str, str] | None = None) -> Outcome:
    """Run a script in an embedded instance. The notice that every recovery on a copy prints is left out."""
    command = EMBEDDED.command(*arguments, "sh", "-c", script)
    done = subprocess.run(
        command,
        cwd=cwd,
        env={**EMBEDDED.environ(), "PYTHONPATH": os.getcwd(), **(environ or {})},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=DEADLINE,
    )
    return Outcome(done.returncode, done.stdout, re.sub(r"flux-start: recovering a copy of .*\n", "", done.stderr))
