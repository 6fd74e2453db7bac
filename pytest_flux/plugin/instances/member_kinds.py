"""What the use of each public member of an instance tells about the test.

``member_uses.py`` sees members only by name, so a check would miss one that is absent here.
``tests/plugin/instances/test_member_kinds.py`` therefore fails for a new or renamed member.
"""

from __future__ import annotations

LISTING_JOBS = frozenset({"jobs", "wait_all"})
LISTING = LISTING_JOBS | {"rejections"}
"""The members whose result is silently empty for the wrong instance."""
RETURNING_JOBS = LISTING_JOBS | {"job", "wait_job", "submit", "submit_mock", "allocation"}
WITH_JOBS = LISTING | RETURNING_JOBS | {"cancel_all", "other_users", "faults", "dump"}
"""The members that read, submit or affect jobs."""
CONNECTING = frozenset({"env", "environ", "client", "rpc", "events", "handle"})
"""Through these members, the test can submit or read jobs without our noticing."""
