"""The real durations, in seconds, on which the movement of virtual time depends."""

QUIET = 0.03
"""Where the OS does not show the state of a thread, it counts as blocked after this long without CPU use."""

WAIT_GRACE = 0.1
"""Time stands still this long for a wait that is not on the clock: enough for a local server to answer."""

SETTLE = 0.5
"""The time allowed for activity that we cannot observe, such as the reconnection of a zmq socket."""

GRACE = 2.0
"""The grace period of a hold: enough to start a large program. Work gets CPU seconds, whatever the load."""

IDLE = 5.0
"""A hold that is based on a heuristic lapses after this long, so that a wrong guess cannot cause a hang."""

NOTICE = 10.0
"""After this long, a notice tells the user why the clock is held."""

LONGEST_GRACE = 20.0
"""Ends a grace period that CPU time does not, as for an endless series of short processes."""

LONGEST_KILL = 120.0
"""More than a job gets between SIGTERM and SIGKILL. Its signal handlers may wait this long in real time."""

SHORTEST_PAUSE = 0.001
"""The shortest time between two looks at the holds."""

EXECUTOR_CYCLE = 0.25
"""More than two of FluxExecutor's default poll intervals, after which its timer has forgotten its phase."""

EXECUTOR_ADOPTION = 2.0
"""The longest time that ``follow()`` waits for the current poll of an earlier FluxExecutor."""

EARLIER_THREADS_POLL = 0.1
"""The time between two checks for a jump over threads that started before ``follow()``."""

NOTICEABLE_JUMP = 0.5
"""Virtual time must gain this much on real time between two such checks to be reported."""

TURN_BESIDE_KILL = 2.0
"""Processes that are due wait this long for a job that is being killed. It is less than Flux's delay of SIGKILL."""

INSTANT_TASK_DELAY = 5.0
"""A stand-in without a duration waits at most this long for its turn, as beside a test that never pauses."""

BRIEF_WAIT = 10.0
"""A call with a shorter timeout does not move an automatic clock to the time limit of another job."""

SHORT_SCRIPT = 1.0
"""A modelled prolog, epilog or housekeeping of up to this length ends in real time if nobody moves the clock."""

# These are not durations, but multiples of the timeout that the user sets.
SHARE_OF_THREADS = 0.25
"""The test's threads may delay a call that moves time by this much, so that it returns beside endless polls."""

MOST_TIMEOUTS = 10
"""A crawling clock fails the test if it would need this many more timeouts to reach the next event."""
