"""List the parts of ``bodies.py``, and run them in an instance."""

from __future__ import annotations

import json
import re
from pathlib import Path

from pytest_flux import FluxInstance
from tests.embedded.bindings.sides import Client

SCRIPT = Path(__file__).parent / "bodies.py"


def parts_of(group: str) -> list[str]:
    """The names in a list of the script, which can only be imported inside of an instance."""
    found = re.search(rf"^{group} = \[(.*?)\]", SCRIPT.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)
    assert found is not None
    return re.findall(r"\w+", found[1])


def run_parts(instance: FluxInstance, client: Client, parts: list[str]) -> dict[str, str | None]:
    """What each part raised."""
    done = client.run(instance, str(SCRIPT), client.name, *parts)
    lines = [line for line in done.stdout.splitlines() if line.startswith('["')]
    results = dict(json.loads(line) for line in lines)
    left = [part for part in parts if part not in results]
    return {**results, **dict.fromkeys(left, f"exit code {done.returncode}\n{done.stdout}")}
