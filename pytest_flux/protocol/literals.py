"""The valid values of settings, states and statuses, for type checkers. At run time, they are plain strings.

The table of settings takes its choices from here. The launcher and the broker have their own tables, because they
must start without importing ``typing``. ``tests/plugin/test_typing.py`` compares the two.
"""

from typing import Literal

ClockMode = Literal["manual", "auto"]
ExitMode = Literal["any", "leader"]
Personality = Literal["full", "job", "minimal", "kvs", "system"]
Role = Literal["owner", "guest"]
Scheduler = Literal["simple", "fluxion"]
Scope = Literal["function", "class", "module", "package", "session"]
StartMode = Literal["all", "leader"]

OverlayStatus = Literal["full", "partial", "degraded", "lost", "offline"]
"""States of the overlay network below a rank (flux-core's overlay.c)."""

_ActiveState = Literal["NEW", "DEPEND", "PRIORITY", "SCHED", "RUN", "CLEANUP"]
ResultName = Literal["COMPLETED", "FAILED", "CANCELED", "TIMEOUT"]
JobState = Literal[_ActiveState, "INACTIVE"]
JobStatus = Literal[_ActiveState, ResultName]

_LowerState = Literal["new", "depend", "priority", "sched", "run", "cleanup", "inactive"]
_LowerResult = Literal["completed", "failed", "canceled", "cancelled", "timeout"]
_StateGroup = Literal["PENDING", "RUNNING", "ACTIVE", "pending", "running", "active"]
AwaitedState = Literal[JobState, ResultName, "CANCELLED", _StateGroup, _LowerState, _LowerResult]
"""The argument of ``Job.wait()``."""
