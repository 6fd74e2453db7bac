"""Event logs."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.eventlog import decode_event, decode_eventlog, decode_events, encode_event, make_event

JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**53), 2**53) | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=6,
)
CONTEXTS = st.none() | st.dictionaries(st.text(max_size=5), JSON, max_size=3)


def test_recorded_event_is_encoded_again_byte_for_byte() -> None:
    line = '{"timestamp":1795345550.6342027,"name":"submit","context":{"userid":0,"urgency":16}}\n'
    assert encode_event(decode_event(line)) == line


@pytest.mark.slow
@given(st.lists(st.tuples(st.text(max_size=10), CONTEXTS, st.floats(0, 2e9)), max_size=5))
def test_events_round_trip_as_one_line_each(parts: list[tuple[str, dict[str, Any] | None, float]]) -> None:
    events = [make_event(name, context, timestamp=timestamp) for name, context, timestamp in parts]
    text = "".join(map(encode_event, events))
    assert text.count("\n") == len(events)
    assert decode_eventlog(text) == decode_events(text.split("\n")[:-1]) == events


def test_an_unterminated_last_line_is_ignored() -> None:
    """The writer of the event log may still be appending to that line."""
    line = encode_event(make_event("a", timestamp=1.0))
    assert decode_eventlog(line + '{"timest') == [{"timestamp": 1.0, "name": "a"}]
    assert decode_eventlog("") == []


@pytest.mark.parametrize(
    "line",
    [
        "", "x", "[]", "1", '{"name":"a"}', '{"timestamp":"1","name":"a"}', '{"timestamp":true,"name":"a"}',
        '{"timestamp":1}', '{"timestamp":1,"name":2}', '{"timestamp":1,"name":"a","context":[]}', "[" * 100000,
    ],
)  # fmt: skip
def test_malformed_event_is_rejected_with_its_line_number_in_the_log(line: str) -> None:
    with pytest.raises(ProtocolError):
        decode_event(line)
    with pytest.raises(ProtocolError, match="line 2"):
        decode_eventlog(f'{{"timestamp":1,"name":"a"}}\n{line}\n')


def test_a_log_without_any_newline_is_rejected() -> None:
    with pytest.raises(ProtocolError):
        decode_eventlog('{"timestamp":1,"name":"a"}')


def test_decode_events_reports_the_specific_error_of_a_bad_line() -> None:
    line = '{"timestamp":1,"name":"a"}'
    with pytest.raises(ProtocolError, match="event is not JSON"):
        decode_events([line, f"{line},{line}"])
    with pytest.raises(ProtocolError, match="event has no name"):
        decode_events([line, '{"timestamp":1}'])
