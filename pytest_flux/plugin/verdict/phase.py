"""The facts about one phase of a test, from which ``outcome.py`` decides."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest

    from pytest_flux.findings import Finding


@dataclass
class Phase:
    """The setup, call or teardown of a test, or one of its subtests. Features fill in the last group of fields."""

    item: pytest.Item
    when: str
    is_subtest: bool
    error: BaseException | None
    """The exception that has ended the phase."""
    outcome: str = ""
    """pytest's own outcome while facts are added, and the final one afterwards."""
    stderr: str = ""
    """The stderr that pytest has captured."""

    interruption: str = ""
    """Why we have interrupted the test. It replaces the error, so set it in ``pytest_flux_phase_ended``."""
    findings: list[Finding] = field(default_factory=list)
    """The findings of a search. They count in addition to those that were reported."""
    hidden_errors: list[Finding] = field(default_factory=list)
    """The failed commands and requests of a test function that has passed. They are only shown."""
    listed: list[Finding] = field(default_factory=list)
    """The findings that the text of the failure contains, so that no section needs to repeat them."""
    failures: list[tuple[str, str]] = field(default_factory=list)
    """The title and text of each further reason to fail."""
    obstacle: str = ""
    """Why pytest's outcome says nothing about the tested code, so that the test should be skipped."""

    @property
    def failed(self) -> bool:
        """Whether the outcome is a failure."""
        return self.outcome == "failed"

    @property
    def is_test_call(self) -> bool:
        """Whether this is the call of the test function as a whole."""
        return self.when == "call" and not self.is_subtest
