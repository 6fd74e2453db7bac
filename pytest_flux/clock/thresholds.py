"""The numbers on which the movement of virtual time depends. Each has one purpose, even if values coincide.

They are real seconds, unless their description says otherwise.
"""

# -- grace periods (arbiter.py)

WORK_GRACE = 2.0
"""Time stands still for this many CPU seconds of work, whatever the load: enough to start a large program."""

WAIT_GRACE = 0.1
"""Time stands still this long for a wait that is not on the clock: enough for a local server to answer."""

FORCED_GRACE = 2.0
"""``advance()`` waits this long for a hold whose CPU time does not count, before it jumps over the hold."""

REPEATED_GRACE = 0.1
"""The same for a further wait in a process tree over which it has already jumped."""

LONGEST_GRACE = 20.0
"""Ends a grace period that CPU time does not, as for an endless series of short processes."""

LONG_REAL_SLEEP = 20.0
"""A real sleep that has more than this left is not worth waiting for."""

# -- looking for holds

SHORTEST_PAUSE = 0.001
"""The time between two looks when a hold has just begun."""

LONGEST_PAUSE = 0.02
"""The time between two looks when a hold has lasted long."""

PAUSE_GROWTH = 0.02
"""In between, the pause grows by this share of the hold's duration."""

PROGRAM_PAUSE = 0.006
"""While a program of the test keeps running, the pause doubles up to this: a fraction of the start of Python."""

LEASE_PAUSE = 0.004
"""The time between two looks while a member moves time by itself."""

NESTED_PAUSE = 0.005
"""If only nested instances have held time for this long, no client is on its way to a race with them."""

LONGEST_LOOK = 0.04
"""At most this much of the time between two looks counts as waiting."""

EARLY_HOLD = 0.2
"""During this first part of a hold, the mover only checks the test's programs, and leaves rank 0 alone."""

STARTING_CPU = 0.5
"""While a new process runs and has used fewer CPU seconds than this, a look reads no other process."""

QUIET = 0.03
"""Where the OS does not show the state of a thread, it counts as blocked after this long without CPU use."""

PEER_ANSWER = 0.1
"""Under ``processes=True``, a thread that waits without a timeout holds time this long, for an unwatched peer."""

PROMPT_RESPONSE = 0.1
"""After a request that only reads, a thread counts as running this long. A response in time saves a survey."""

OTHER_RESPONSE = 0.002
"""The same after any other request, whose response may depend on the clock."""

ENVIRONMENT_LOOKS = 5
"""The number of looks at the environment of a new process, which cannot be read while it executes a program."""

ZMQ_DELIVERY = 0.5
"""The longest wait for libzmq's threads to deliver their messages."""

ZMQ_RECONNECTION = 0.5
"""The pause after binding a zmq socket, in which peers that have tried too early connect again."""

# -- holds that lapse, so that a wrong guess cannot cause a hang

SCRIPT_LAPSE = 5.0
"""A detached script whose ``sleep`` has ended may work this long."""

OPEN_OUTPUT_LAPSE = 2.0
"""A command of the site that has exited may keep its output open this long."""

PLANNED_FAULT_LAPSE = 5.0
"""An automatic clock waits this long for the first job, before it jumps to a planned fault."""

OUTLIVING_LAPSE = 5.0
"""An automatic clock waits this long for a job that has outlived its block, and then ends the job."""

QUEUED_REQUEST_LAPSE = 2.0
"""A request to the job manager waits at most this long for the effects of the previous one."""

# -- deadlines at the same instant (embedded/broker/clock/turns.py)

MOST_TURNS = 32
"""If a larger number of jobs, or of other processes, is due at one instant, they wake together."""

MOST_INSTANT_TASKS = 32
"""A stand-in without a duration does not wait for its turn if this number of processes is waiting already."""

INSTANT_TASK_DELAY = 5.0
"""A stand-in without a duration waits at most this long for its turn, as beside a test that never pauses."""

# -- waits that end in real time

OVERDUE_POLL = 0.1
"""How often a ``sleep`` or script that is overdue in real time checks whether the clock has stopped."""

BETWEEN_STEPS = 1.0
"""The clock counts as driven this long between two steps of ``run_until()`` or ``wait_all()``, for the condition."""

BETWEEN_CALLS = 0.2
"""The same after a call that has moved time. It is short, because the test may now be waiting for a sleep."""

SLEEP_BESIDE_KILL = 2.0
"""Due and overdue sleeps wait at most this long for another job that is being killed, whatever its kill timeout."""

SLEEP_BESIDE_START = 20.0
"""The same for jobs that are starting, which may take seconds on a busy machine."""

SHORT_SCRIPT = 1.0
"""A modelled prolog, epilog or housekeeping of up to this length ends in real time if nobody moves the clock."""

LONGEST_KILL = 120.0
"""More than a job gets between SIGTERM and SIGKILL. Its signal handlers may wait this long in real time."""

LONGEST_GUARD = 60
"""Up to this limit, a test's ``timeout N python`` guards against a hang. A longer one is meant for virtual time."""

LATE_WAIT_POLL = 0.1
"""How often the test checks the waits that have outlasted their block."""

MEMBER_POLL = 0.02
"""How often a member checks its waits while they pass in real time."""

# -- threads that started before follow() (earlier_threads.py)

EXECUTOR_CYCLE = 0.25
"""More than two of FluxExecutor's default poll intervals, after which its timer has forgotten its phase."""

EXECUTOR_ADOPTION = 2.0
"""The longest time that ``follow()`` waits for the current poll of an earlier FluxExecutor."""

EARLIER_THREADS_POLL = 0.1
"""The time between two checks for a jump over the other threads."""

NOTICEABLE_JUMP = 0.5
"""Virtual time must gain this much on real time between two such checks to be reported."""

# -- polling code (loops.py, stretch.py, stepping.py, time_patches.py)

SHORT_WAIT = 1
"""``stretch=True`` lengthens waits of fewer virtual seconds than this."""

EXACT_POLLS = 100
"""The number of short waits after an event that keep their length."""

EXACT_INPUT_POLLS = 4
"""The same for polls for input. Each further one is four times as long as the last."""

LONGEST_STRETCH = 60
"""The virtual seconds to which a short wait may grow."""

SLOW_POLL_STRETCH = 10
"""A wait may grow to this many times its length, even if that is more."""

LONGEST_IDLE_POLL = 3600
"""The virtual seconds to which an idle poll of FluxExecutor may grow."""

EXACT_STEPS = 200
"""The number of steps for which ``run_until()`` checks its condition after each wait of a thread."""

STEP_REACH = 60
"""After those, a thread that only polls may run this many virtual seconds ahead between two checks."""

SHORT_STEPS = 1000
"""Under ``processes=True``, that limit applies for this number of steps. Afterwards, threads count as members do."""

SHARE_OF_THREADS = 0.25
"""The share of the timeout by which the test's threads may delay a call that moves time."""

SPINNING_READS = 200
"""A thread that reads the clock this many times without waiting is probably waiting for the clock to change."""

# -- slow time (slow_time.py, crawl.py)

NOTICE = 10.0
"""After this long, a notice tells the user why the clock is slow."""

CRAWLING_JUMPS = 50
"""A smaller number of short jumps does not count as polling: the program has been working between them."""

CRAWLING_DESPITE_STRETCH = 200
"""The same under ``stretch``, with which a wait needs fewer polls than this to grow to its full length."""

STUCK_POLLS = 10
"""The explanation of a stuck test names a loop after this number of polls."""

SUGGESTED_STRETCH = 5
"""The smallest value of ``stretch``, in virtual seconds, that an explanation suggests."""

MOST_TIMEOUTS = 10
"""A crawling clock fails the test if it would need this many more timeouts to reach the next event."""

POLLING_SLEEP = 0.5
"""A real sleep with less than this left is taken for a poll, whose end does not end the hold."""

SPINNING_GAP = 0.5
"""A thread whose queries are never further apart than this polls without a pause."""

DEADLOCK = 0.5
"""If nothing holds time and nothing is due for this long, the test gets ``NothingDue``."""

DEADLOCK_BESIDE_OTHERS = 10.0
"""The same if an unfollowed thread or a member could still end the wait."""

# -- the load of the machine (lost_time.py)

LOAD_POLL = 0.5
"""The time between two measurements of the wait for a CPU. A shorter delay is not measured."""

MOST_LOADED_TIMEOUTS = 10
"""The wait for a CPU makes a timeout at most this many times as long."""

# -- calls that block outside follow() (stalls.py)

FIRST_STALL_CHECK = 2.0
"""A call blocks this long before it asks about the clock, and moves an automatic clock on."""

STALL_POLL = 0.5
"""The time between further checks."""

STALL_CPU = 0.1
"""A process that uses more CPU seconds than this between two checks is working."""

STALL_POLLS = 2
"""A program that has queried jobs between more than this number of checks is waiting for them."""

BRIEF_WAIT = 10.0
"""A call with a shorter timeout does not move an automatic clock to the time limit of another job."""

# -- timeouts for a rank or process that may be suspended

INSPECTION_SURVEY = 0.5
"""``clock.holds`` waits this long for all brokers to become idle."""

EXPLANATION_TIMEOUT = 2.0
"""A call that has timed out waits this long for the holds that explain why."""

STALL_CHECK_TIMEOUT = 5.0
"""The timeout of each request of a stall check."""

DISMISSAL_TIMEOUT = 10.0
"""The timeout for telling the instance that a block with members has ended."""

GREETING_TIMEOUT = 10.0
"""A member that has connected to the test must send its process id within this time."""

# -- the ages of files before the first block (file_ages.py)

FILE_CLOCK_BUDGET = 0.02
"""A series of jumps may wait this long in all for the clock of the file system to tick."""

FILE_CLOCK_SHARE = 0.01
"""The share of real time with which that budget is refilled."""
