"""The user ids of the simulated users with whom a test shares its instance."""

from __future__ import annotations

import posix

MAX_USERS = 1000

# This may run while a test has patched os.getuid.
_OWN_USERID = posix.getuid()
# These ids fit the USER column of `flux jobs`, and are far from those that systems assign.
_FIRST = 9_800_001 if 9_900_000 < _OWN_USERID <= 9_900_000 + MAX_USERS else 9_900_001

SIMULATED_USERIDS = range(_FIRST, _FIRST + MAX_USERS)
"""Jobs of these users are not the test's own."""
