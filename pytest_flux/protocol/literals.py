"""The valid values of settings, states and statuses. At run time, the choices are plain strings.

Every pytest run loads this module, because the table of settings takes its choices from here. So do the launcher
and the broker. The `flux` commands must start without ``typing``, so ``job_state.py`` has its own lists.
"""

from typing import Literal

ClockMode = Literal["manual", "auto"]
ExitMode = Literal["any", "leader"]
Personality = Literal["full", "job", "minimal", "kvs", "system"]
Role = Literal["owner", "guest"]
Scheduler = Literal["simple", "fluxion"]
Scope = Literal["function", "class", "module", "package", "session"]
StartMode = Literal["all", "leader"]

DEFAULT_EXIT_TIMEOUT = 20.0
"""The seconds for which brokers keep running after the first one exits, as in `flux start`."""

# The limits per broker. The generated topology grows with the square of the cores, and each real job shell parses it.
MAX_TEST_CORES = 1024
MAX_TEST_GPUS = 64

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
