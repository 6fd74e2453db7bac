"""Name a fixture in a notice, and give a notice only once for each fixture."""

from __future__ import annotations

import re

import pytest

from pytest_flux import findings
from pytest_flux.findings.codes import NOTICE
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.verdict import filters

_FIRST_TESTS = pytest.StashKey[dict[tuple[str, object], pytest.Item | None]]()
_GENERATED_NAME = re.compile(r"_(?:unittest|xunit)_(\w+?)_fixture_(.+)")
"""The fixtures through which pytest calls functions such as ``setUpClass`` and ``setup_module``."""


def describe(request: pytest.FixtureRequest) -> str:
    """The fixture, by the name that the user has written."""
    if generated := _GENERATED_NAME.fullmatch(request.fixturename or ""):
        return f"{generated[2]}.{generated[1]}"
    return f"the {request.scope} fixture {request.fixturename!r}"


def report_once(request: pytest.FixtureRequest, finding: findings.Finding) -> None:
    """Report a notice for the first test that it concerns, in each run of that test.

    Tests that filter the code do not count: an error must fail each of them, and an ignored notice tells nobody.
    """
    config, state = request.config, state_of(request.config)
    first_tests, key = config.stash.setdefault(_FIRST_TESTS, {}), (finding.code, state.definitions[request])
    is_filtered = filters.judge(config, state.item)(finding) != NOTICE
    if is_filtered or first_tests.setdefault(key, state.item) is state.item:
        findings.report(finding)
