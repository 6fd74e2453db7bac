"""Name the tests whose open ``environ()`` blocks keep FLUX_URI dead (``instance/environ_blocks/``)."""

from __future__ import annotations

import pytest

from pytest_flux import findings
from pytest_flux.environment import dead_uri
from pytest_flux.instance import environ_blocks
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.system.unpatched import os

_NAMED = pytest.StashKey[set[str]]()
_REMEDY = "end the block before its instance stops, for example by closing the generator that contains it"


def pytest_flux_add_facts(phase: Phase) -> None:
    """Give the notice once, and again for each failure, which the dead address may have caused."""
    if os.environ.get("FLUX_URI") != dead_uri.LEFT_OPEN:
        return
    named = phase.item.config.stash.setdefault(_NAMED, set())
    for test in environ_blocks.abandoning_tests():
        if phase.failed or test not in named:
            named.add(test)
            who = "the test" if test == phase.item.nodeid else test
            fact = f"{who} has left an environ() block open, so FLUX_URI is a dead address until that block ends"
            findings.report(findings.Finding("block-left-open", fact, _REMEDY))
