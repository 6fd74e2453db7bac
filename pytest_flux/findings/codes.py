"""The codes of findings. Users filter by them, so a released code keeps its name and meaning.

``docs/findings.rst`` is generated from this table. Each code needs a test that produces it, and a similar one that
does not (``tests/findings/support.py``).
"""

from __future__ import annotations

from pytest_flux.protocol.record import NamedTuple

NOTICE = "notice"
"""Listed in the terminal summary, whatever the result of the test."""
CAUSE = "cause"
"""Shown only if the test fails or seems stuck, because a correct test may cause it on purpose."""
ERROR = "error"
"""Fails the test."""

LIKELY_REMEDY = "likely remedy"
"""The title of the causes that have no section of their own."""

COVERED_BY_BARE_ERROR = frozenset(
    """
    not-portable site-setting needs-owner stand-in-bypassed leaked-state missed-fault clock-jumped output-omitted
    program-ended program-killed stale-worker stderr-unchecked unsupported-flux recovery-runs-scripts needs-embedded
    unused-instance ran-in-tmp write-refused internal-error
    """.split()
)
"""The notices of 0.3.1. Never add one: an upgrade would fail the suites that have the filter ``error``."""


class Code(NamedTuple):
    """``title`` heads a section of a report, which codes may share. ``meaning`` is for the manual."""

    kind: str
    title: str
    meaning: str


CODES = {
    # -- notices, in the order of the terminal summary
    "not-portable": Code(
        NOTICE,
        "may not pass on a real Flux (try --flux-pedantic)",
        "The embedded broker has accepted something that flux-core rejects or handles differently.",
    ),
    "site-setting": Code(
        NOTICE,
        "may not pass on a real Flux (try --flux-pedantic)",
        "A file or setting of the ``cluster=`` is unused, or its model is incomplete.",
    ),
    "needs-owner": Code(
        NOTICE,
        "needs owner rights, which users of this site lack (try --flux-role=guest)",
        "The test owns the instance of a site, and has made a request that the site's users may not make.",
    ),
    "stand-in-bypassed": Code(
        NOTICE,
        "stand-ins that may have been bypassed",
        "A job has not called a stand-in, and names the real program by its path or puts it on ``PATH``. Create a "
        "stand-in for the path, or give the code the stand-in's ``path``.",
    ),
    "leaked-state": Code(
        NOTICE,
        "state leaked by tests (restored)",
        "The test has left jobs or other changes in an instance that later tests reuse.",
    ),
    "missed-fault": Code(
        NOTICE,
        "planned faults that never happened",
        "A planned fault never happened, so the test has not exercised it.",
    ),
    "clock-jumped": Code(
        NOTICE,
        "the clock jumped over work or a real timer",
        "Virtual time moved on while a thread or process was working, or waiting in a way that the clock cannot see. "
        "Inside ``follow()``, the calls ``advance()``, ``run_until()`` and ``wait_all()`` give each hold of the "
        "test's threads and programs two seconds, and all of them a quarter of the instance's timeout.",
    ),
    "output-omitted": Code(
        NOTICE,
        "output() left out output that went to a file",
        "``output()`` did not return a stream that the job wrote to a file. Pass ``files=True`` or ``files=False``.",
    ),
    "program-ended": Code(
        NOTICE,
        "programs that were ended",
        "A test or fixture left a program running outside its instance, so its `teardown <instances.rst#teardown>`_ "
        "or a stall ended it. ``--flux-keep-programs`` leaves such programs running.",
    ),
    "program-killed": Code(
        NOTICE,
        "programs that were ended",
        "A program was killed because a stalled test was waiting for it, because ``run()`` timed out, or "
        "together with an instance of ``start()``. ``--flux-keep-programs`` does not prevent that.",
    ),
    "stale-worker": Code(
        NOTICE,
        "pool workers without the test's environment",
        "Inside ``environ()``, a task went to a process pool whose workers have the environment of another instance, "
        "or lack a stand-in. This is harmless if the task does not use Flux.",
    ),
    "stderr-unchecked": Code(
        NOTICE,
        "check() could not read all of a job's stderr",
        "``check()`` has passed without a part of its evidence. Embedded brokers keep a copy of the first 8 MiB of "
        "an output file. Beyond that, and on real brokers, the file must stay in place.",
    ),
    "unsupported-flux": Code(
        NOTICE,
        "the installed Flux is too old",
        "The test ran on a release of flux-core that pytest-flux does not support, so some features may fail.",
    ),
    "recovery-runs-scripts": Code(
        NOTICE,
        "the installed Flux is too old",
        "This release of flux-core cannot be kept from running the configured scripts during a recovery.",
    ),
    "needs-embedded": Code(
        NOTICE,
        "tests that ran again on the embedded broker",
        'With ``broker="auto"``, the installed Flux could not serve the test, which showed only while it ran.',
    ),
    "unused-instance": Code(
        NOTICE,
        "instances that were never used",
        "A call such as ``flux_instance(size=4)`` returns another instance, and the test has not used that one.",
    ),
    "ran-in-tmp": Code(
        NOTICE,
        "jobs that ran in /tmp",
        "A job could not enter its working directory, so Flux ran it in ``/tmp``, where it may have changed other "
        "files. On real brokers, only ``check()`` notices this.",
    ),
    "write-refused": Code(
        NOTICE,
        "writes that the sandbox refused",
        "``check()`` has passed, although the sandbox kept a command of the job from changing a file.",
    ),
    "table-replaced": Code(
        NOTICE,
        "settings of the run that tests have dropped",
        "The keyword ``conf=`` or ``attrs=`` replaces the whole table of ``flux_conf`` or ``flux_attr``, so the "
        "instance lacks some keys that the run sets. Repeat the keys that the test needs.",
    ),
    "internal-error": Code(
        NOTICE,
        "errors in pytest-flux",
        "We could not watch or examine the test, so other findings may be missing. Please report this.",
    ),
    # -- errors
    "job-limit": Code(
        ERROR,
        "limit exceeded",
        "A limit of pytest-flux has ended a job that Flux would have run. For an instance from ``start()``, "
        "``stop()`` raises ``InstanceError`` instead.",
    ),
    "system-limit": Code(
        ERROR,
        "limit exceeded",
        "An embedded broker or a stand-in ran out of file descriptors (``ulimit -n``) or processes (``ulimit -u``). "
        "Each running task needs about six descriptors.",
    ),
    # -- causes; those that have no time are shown in this order
    "output-protected": Code(
        CAUSE,
        "problems in jobs",
        "A job's output file lies in a directory that the sandbox protects, such as the project.",
    ),
    "job-failed": Code(CAUSE, "problems in jobs", "A job of the test has failed."),
    "rejected-submission": Code(CAUSE, "rejected submissions", "A submission was rejected, and so left no job."),
    "shell-error": Code(CAUSE, "problems in jobs", "A shell could not run a line of a job's script."),
    "missing-program": Code(CAUSE, "problems in jobs", "A job has failed because it lacks a program or stand-in."),
    "step-failed": Code(CAUSE, "problems in jobs", "A job inside a batch job or allocation did not complete."),
    "worker-without-instance": Code(
        CAUSE,
        "pool workers without the test's environment",
        "Inside ``environ()``, a task went to a process pool whose workers were started outside any instance.",
    ),
    "timeout-expired": Code(
        CAUSE,
        "virtual time",
        "A ``timeout`` command has expired in virtual time. To guard against hangs, use ``/usr/bin/timeout``.",
    ),
    "unsatisfiable": Code(
        CAUSE,
        LIKELY_REMEDY,
        "A job has requested more than the instance has. By default, there is one node per broker, with your "
        "machine's cores and GPUs.",
    ),
    "time-limit": Code(CAUSE, LIKELY_REMEDY, "A job has exceeded its time limit."),
    "dependency-failed": Code(
        CAUSE, LIKELY_REMEDY, "A job cannot start, because the job that it depends on had another result."
    ),
    "mpi-mismatch": Code(CAUSE, LIKELY_REMEDY, "A job's Open MPI cannot use the PMI that the instance offers."),
    "outside-environ": Code(
        CAUSE, LIKELY_REMEDY, "The test has used ``flux`` or ``FLUX_URI`` outside ``run()`` and ``environ()``."
    ),
    "no-bindings": Code(CAUSE, LIKELY_REMEDY, "``import flux`` has failed. See `Python bindings <python.rst>`_."),
    "blocked-bindings": Code(
        CAUSE, "import flux", "A guest's program has imported the bindings of an installed Flux."
    ),
    "unsplit-command": Code(CAUSE, LIKELY_REMEDY, "A whole command line was taken as the name of a program."),
    "thread-died": Code(
        CAUSE,
        LIKELY_REMEDY,
        "A thread of the test, or of a Python program that it waits for, has raised an exception.",
    ),
    "program-crashed": Code(
        CAUSE, LIKELY_REMEDY, "A Python program under ``follow(processes=True)`` has died of an exception."
    ),
    "exception-logged": Code(CAUSE, LIKELY_REMEDY, "Code in the test's process has caught and logged an exception."),
    "step-starved": Code(
        CAUSE, LIKELY_REMEDY, "A batch job timed out while a step was waiting for another one's resources."
    ),
    "future-failed": Code(
        CAUSE, LIKELY_REMEDY, "A future or asyncio task that the waiting code refers to has an exception."
    ),
    "program-failed": Code(CAUSE, LIKELY_REMEDY, "A program of the test has exited with an error."),
    "deadlock": Code(CAUSE, LIKELY_REMEDY, "Every thread of the test is waiting for another one, without a timeout."),
    "no-response": Code(CAUSE, LIKELY_REMEDY, "Rank 0 is suspended, or does not respond."),
    "unread-pipe": Code(CAUSE, LIKELY_REMEDY, "A program cannot write, because its parent does not read the pipe."),
    "awaiting-input": Code(CAUSE, LIKELY_REMEDY, "A job or program is reading its standard input, which stays open."),
    "process-blocked": Code(
        CAUSE, LIKELY_REMEDY, "A process is suspended, or is waiting for a file lock or the other end of a FIFO."
    ),
    "background-process": Code(
        CAUSE,
        LIKELY_REMEDY,
        "A job's command has exited, but left a process running. As in flux-core, the job waits for that process.",
    ),
    "job-held": Code(CAUSE, LIKELY_REMEDY, "A job has the urgency or priority 0."),
    "queue-stopped": Code(
        CAUSE, LIKELY_REMEDY, "A job's queue is stopped. As in flux-core, named queues must be started."
    ),
    "nodes-unavailable": Code(CAUSE, LIKELY_REMEDY, "A job needs nodes that are drained or offline."),
    "clock-stopped": Code(
        CAUSE,
        LIKELY_REMEDY,
        "An event is due, but nothing moves the manual clock. ``run()``, ``job.wait()`` and subprocesses move it "
        "only inside ``follow()``.",
    ),
    "clock-held": Code(CAUSE, LIKELY_REMEDY, "A process or thread keeps time from jumping."),
    "real-time-wait": Code(
        CAUSE,
        LIKELY_REMEDY,
        "A mock job, stand-in, ``sleep`` or begin time needs real time, because the instance has no virtual clock.",
    ),
    "resources-busy": Code(CAUSE, LIKELY_REMEDY, "A job is waiting for resources that other jobs use."),
    "virtual-timeout": Code(CAUSE, LIKELY_REMEDY, "A timeout of the tested code has expired in virtual time."),
    "job-canceled": Code(
        CAUSE, LIKELY_REMEDY, "A job was canceled, and the code may still be waiting for its result."
    ),
    "job-running": Code(CAUSE, LIKELY_REMEDY, "A job is still running, and we see nothing that blocks it."),
    "job-pending": Code(
        CAUSE, LIKELY_REMEDY, "A job is waiting for a dependency, the scheduler, a prolog or an epilog."
    ),
    "thread-finished": Code(CAUSE, LIKELY_REMEDY, "A thread that the waiting code refers to has returned."),
    "no-job-services": Code(CAUSE, LIKELY_REMEDY, "The instance's personality cannot run jobs."),
    "no-jobs": Code(CAUSE, LIKELY_REMEDY, "No job has reached any of the test's instances."),
    "all-jobs-completed": Code(
        CAUSE, LIKELY_REMEDY, "Every job has succeeded, so the condition of the wait may be wrong."
    ),
    "python-off-clock": Code(
        CAUSE, "virtual time", "A job runs Python outside ``follow(processes=True)``, so it sees real time."
    ),
    "stand-in-unused": Code(
        CAUSE,
        "stand-ins that were never called",
        "A stand-in was never called. Make this an error to catch every stand-in that is bypassed entirely.",
    ),
    "retried": Code(
        CAUSE, "problems that were retried", "A job has failed or was rejected, and its command was submitted again."
    ),
}
