"""Let root's programs in a sandbox try to preserve the owners of files.

If they run as root, ``tar x`` and ``cp -p`` set the owner and group of each file, and fail if they cannot. In a
sandbox, root has no privileges, and other users do not exist. So a seccomp filter reports success for such calls
without making them. The files then belong to the user who created them, as they do for an ordinary user at the site.

Calls that set only the owner or only the group come from ``chown`` and ``chgrp``, and still fail.
"""

from __future__ import annotations

import struct

from pytest_flux.system.unpatched import open, os

# From linux/audit.h and asm/unistd.h: the architecture, the calls like chown(2), and fchownat(2).
# These machines are little-endian, so the low half of an argument comes first.
_CALLS = {
    "x86_64": (0xC000003E, (92, 93, 94), 260),
    "aarch64": (0xC00000B7, (55,), 54),
    "ppc64le": (0xC0000015, (16, 95, 181), 289),
}
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_NUMBER, _ARCHITECTURE, _ARGUMENTS = 0, 4, 16
"""Offsets in ``struct seccomp_data``."""
_ALLOW, _SUCCEED = 0x7FFF0000, 0x00050000
"""SECCOMP_RET_ALLOW, and SECCOMP_RET_ERRNO with the error 0."""
_UNCHANGED = 0xFFFFFFFF


def make_filter() -> bytes | None:
    """Return the program for ``bwrap --seccomp``, or None if it is unnecessary or impossible here."""
    machine = os.uname().machine
    if os.geteuid() != 0 or machine not in _CALLS or not _has_seccomp():
        return None
    architecture, plain_calls, fchownat = _CALLS[machine]
    body = b"".join(_rule(number, owner_index=1) for number in plain_calls) + _rule(fchownat, owner_index=2)
    return (
        _instruction(_LOAD, _ARCHITECTURE)
        + _instruction(_JUMP_IF_EQUAL, architecture, skip_otherwise=len(body) // 8)
        + body
        + _instruction(_RETURN, _ALLOW)
    )


def _rule(number: int, owner_index: int) -> bytes:
    """Let a call succeed if it sets both the owner and the group, which is its next argument."""
    return (
        _instruction(_LOAD, _NUMBER)
        + _instruction(_JUMP_IF_EQUAL, number, skip_otherwise=5)
        + _instruction(_LOAD, _ARGUMENTS + 8 * owner_index)
        + _instruction(_JUMP_IF_EQUAL, _UNCHANGED, skip_if_equal=3)
        + _instruction(_LOAD, _ARGUMENTS + 8 * (owner_index + 1))
        + _instruction(_JUMP_IF_EQUAL, _UNCHANGED, skip_if_equal=1)
        + _instruction(_RETURN, _SUCCEED)
    )


def _instruction(code: int, value: int, skip_if_equal: int = 0, skip_otherwise: int = 0) -> bytes:
    return struct.pack("=HBBI", code, skip_if_equal, skip_otherwise, value)


def _has_seccomp() -> bool:
    with open("/proc/self/status", "rb") as file:
        return b"\nSeccomp:" in file.read()
