"""States, results, wait statuses."""

from __future__ import annotations

import pytest

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.job_state import (
    CANCELED,
    CLEANUP,
    COMPLETED,
    DEPEND,
    FAILED,
    INACTIVE,
    NEW,
    PRIORITY,
    RESULTS,
    RUN,
    SCHED,
    STATES,
    TIMEOUT,
    job_result,
    next_state,
    parse_result,
    parse_state,
    result_name,
    state_name,
)


def test_a_successful_job_passes_through_all_states_in_order() -> None:
    state, seen = NEW, []
    for event in ("submit", "validate", "depend", "priority", "alloc", "start", "finish", "release", "free", "clean"):
        state = next_state(state, event, {"version": 1} if event == "submit" else {})
        seen.append(state)
    assert seen == [NEW, DEPEND, PRIORITY, SCHED, RUN, RUN, CLEANUP, CLEANUP, CLEANUP, INACTIVE]


@pytest.mark.parametrize("state", [DEPEND, PRIORITY, SCHED, RUN, CLEANUP])
def test_only_a_fatal_exception_moves_an_active_job_to_cleanup(state: int) -> None:
    assert next_state(state, "exception", {"severity": 0}) == CLEANUP
    assert next_state(state, "exception", {"severity": 1}) == state


@pytest.mark.parametrize("state", [NEW, INACTIVE])
def test_a_fatal_exception_leaves_new_and_inactive_unchanged(state: int) -> None:
    assert next_state(state, "exception", {"severity": 0}) == state


@pytest.mark.parametrize("event", ["urgency", "jobspec-update", "flux-restart"])
def test_only_sched_can_return_to_priority(event: str) -> None:
    assert next_state(SCHED, event, {}) == PRIORITY
    assert next_state(RUN, event, {}) == RUN


def test_state_and_result_names_are_converted_and_unknown_ones_rejected() -> None:
    for name, state in STATES.items():
        assert state_name(state) == name
        assert parse_state(name.lower()) == parse_state(name[0]) == state
    assert parse_state("active") == 62
    assert parse_state("pd") == 14
    assert parse_state("Running") == 48
    for name, result in RESULTS.items():
        assert result_name(result) == name
        assert parse_result(name.lower()) == result
    for parse in (parse_state, parse_result):
        with pytest.raises(ProtocolError):
            parse("nonsense")
    for show in (state_name, result_name):
        with pytest.raises(ProtocolError):
            show(3)


def test_job_result_follows_from_success_and_exception_type() -> None:
    assert job_result(True, None) == COMPLETED
    assert job_result(False, None) == FAILED
    assert job_result(False, "cancel") == CANCELED
    assert job_result(False, "timeout") == TIMEOUT
    assert job_result(False, "exec") == FAILED
