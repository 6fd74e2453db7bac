"""J, signed by nobody."""

from __future__ import annotations

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.signed_jobspec import sign_none, unwrap_none


def test_sign_none_for_root_matches_flux_core() -> None:
    """The expected string was produced by flux-core 0.88."""
    assert sign_none(b"{}", 0) == "dmVyc2lvbgBpMQB1c2VyaWQAaTAAbWVjaGFuaXNtAHNub25lAA==.e30=.none"


@given(st.binary(max_size=200), st.integers(0, 2**32 - 1))
def test_jobspec_and_userid_round_trip(jobspec: bytes, userid: int) -> None:
    assert unwrap_none(sign_none(jobspec, userid)) == (jobspec, userid)


def _with_header(header: bytes) -> str:
    return f"{base64.b64encode(header).decode()}.e30=.none"


@pytest.mark.parametrize(
    "signed",
    [
        "", ".", "..", "...", "e30=.e30=.none", "e30=.none", "a.b.c.d",
        sign_none(b"{}", 1).replace("none", "munge"),
        sign_none(b"{}", 1).replace("e30=", "e30"),
        sign_none(b"{}", 1).replace("e30=", "e3!="),
        sign_none(b"{}", 1).replace("e30=", "====") ,
        sign_none(b"{}", 1) + "\n",
        _with_header(b"version\0i2\0userid\0i1\0mechanism\0snone\0"),
        _with_header(b"version\0i1\0userid\0i-1\0mechanism\0snone\0"),
        _with_header(b"version\0i1\0userid\0i4294967296\0mechanism\0snone\0"),
        _with_header(b"version\0i1\0userid\0s1\0mechanism\0snone\0"),
        _with_header(b"version\0i1\0userid\0i1\0mechanism\0smunge\0"),
        _with_header(b"version\0i1\0userid\0i1\0mechanism\0"),
        _with_header(b"version\0i1\0userid\0i1\0mechanism\0snone\0extra\0i1\0"),
        _with_header(b"version\0i1\0mechanism\0snone\0"),
    ],
)  # fmt: skip
def test_malformed_signed_jobspec_is_rejected(signed: str) -> None:
    """flux-core rejects these inputs too."""
    with pytest.raises(ProtocolError):
        unwrap_none(signed)


@given(st.text(max_size=80))
def test_arbitrary_text_raises_protocol_error(signed: str) -> None:
    with pytest.raises(ProtocolError):
        unwrap_none(signed)
