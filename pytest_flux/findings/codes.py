"""The codes of findings. Users filter by them, so a released code keeps its name and meaning.

``docs/findings.rst`` is generated from this table. Each code needs a test that produces it, and a similar one that
does not (``tests/findings/support.py``).
"""

from __future__ import annotations

from typing import NamedTuple

NOTICE = "notice"
"""Listed in the terminal summary, whatever the result of the test."""
CAUSE = "cause"
"""Shown only if the test fails or seems stuck, because a correct test may cause it on purpose."""
ERROR = "error"
"""Fails the test."""
MISTAKE = "mistake"
"""Fails a test that would pass, but does not explain a failure. A finding that ``is_guess`` is only a notice."""

OBSERVED = "observed"
"""The title of all causes."""
OF_CALLS = frozenset({"command-failed", "request-failed"})
"""The causes that come from the table of ``failed_calls.py``, and need no search."""
OF_FAILURES = frozenset(
    {
        *("blocked-bindings", "deadlock", "future-failed", "no-bindings", "no-flux-uri", "outside-environ"),
        *("program-failed", "thread-finished", "unsplit-command", "virtual-timeout"),
    }
)
"""The causes that are found in the exception or the variables of a failed or stuck test. No filter can make them
errors, because a test that has returned has neither."""
_NOT_PORTABLE = "may not pass on a real Flux"

PEDANTIC_OPTION = "--flux-pedantic"
GUEST_OPTION = "--flux-role=guest"


class Code(NamedTuple):
    """``title`` heads a section of a report, which codes may share. ``meaning`` is for the manual.

    The title suggests ``option``, unless that is in effect.
    """

    kind: str
    title: str
    meaning: str
    option: str = ""


def _leniency(meaning: str) -> Code:
    return Code(NOTICE, _NOT_PORTABLE, meaning, PEDANTIC_OPTION)


def _cause(meaning: str) -> Code:
    return Code(CAUSE, OBSERVED, meaning)


CODES = {
    # -- notices and mistakes, in the order of the terminal summary
    "not-portable": _leniency(
        "The embedded broker accepted something that flux-core rejects or handles differently.",
    ),
    "step-too-long": _leniency(
        "A step requested all but a fraction of a second of the time that its batch job or allocation has left. "
        "flux-core may reject the step, because some of that time passes before the request arrives.",
    ),
    "job-not-portable": _leniency(
        "A bulk submission used ``--resources-shape`` or ``--resources-json``, which flux-core ignores there.",
    ),
    "output-file-shared": Code(
        NOTICE,
        "output that a real Flux would lose",
        "Jobs had the same ``--output`` file, and one of them had several nodes. On flux-core, they "
        "overwrite each other's lines. This is harmless if nothing reads the file.",
        PEDANTIC_OPTION,
    ),
    "site-setting": Code(
        NOTICE,
        _NOT_PORTABLE,
        "A file or setting that was passed with ``cluster=`` is ignored, or is only partly simulated.",
    ),
    "site-count": Code(
        MISTAKE,
        "ids in a site's files that look like counts",
        'A value such as ``cores = "96"`` gives a node only one core, as in flux-core. '
        'For 96 cores, write ``"0-95"``.',
    ),
    "needs-owner": Code(
        NOTICE,
        "needs owner rights, which users of this site lack",
        "The test had the instance owner's rights, and made a request that a guest may not make, other than through "
        "``flux_instance.owner``. This is checked on the embedded instances of fixtures, if the site has "
        "``allow-guest-user = true`` under ``[access]``. Code that depends on ``FLUX_URI``, or on running on rank 0, "
        "is not detected.",
        GUEST_OPTION,
    ),
    "stand-in-bypassed": Code(
        MISTAKE,
        "stand-ins that may have been bypassed",
        "The command of a job or step was the real program, and its stand-in was never called. Create a stand-in "
        "for the path, or give the code the stand-in's ``path``. This is only a notice if a script merely names the "
        "real program or puts it on ``PATH``, or if the job is older than the stand-in.",
    ),
    "stand-in-missed": Code(
        NOTICE,
        "stand-ins that came too late",
        "The command of a job names a stand-in, but the job finished without calling it, so the real program may "
        "have run. Submit the job after ``program()``, with the environment of the instance.",
    ),
    "job-without-path": Code(
        NOTICE,
        "jobs that would not find their program",
        "The command of a job without ``PATH`` was the name of a stand-in. Flux would look for the real program only "
        "in ``/bin`` and ``/usr/bin``, and this machine does not have it there.",
    ),
    "leaked-state": Code(
        NOTICE,
        "state leaked by tests (restored)",
        "The test left jobs or other changes in an instance that later tests reuse.",
    ),
    "fixture-state-lost": Code(
        NOTICE,
        "state that fixtures have prepared and lost",
        "A test ran without the state that a class, module, package or session fixture had prepared, or an error in "
        "the teardown of such a fixture was suppressed because the instance had been replaced. See "
        "`scopes <scopes.rst>`_.",
    ),
    "fixture-faults-ended": Code(
        NOTICE,
        "state that fixtures have prepared and lost",
        "A class, module, package or session fixture added faults or ``always()`` conditions to a reused "
        "instance. They ended with an earlier test, so this test ran without them.",
    ),
    "fixture-jobs-omitted": Code(
        NOTICE,
        "empty job lists that omit the jobs of a fixture",
        "``jobs`` or ``wait_all()`` was empty, although a class, module, package or session fixture has a failed or "
        "unfinished job. These lists contain only the test's own jobs, so a loop over them checked nothing.",
    ),
    "state-damaged": Code(
        NOTICE,
        "saved state that is damaged",
        "The instance started from an empty or incomplete dump or database, so jobs and keys may be missing. "
        "That usually needs `allow_damaged=True <recovery.rst#damaged-state>`_.",
    ),
    "marker-without-instance": Code(
        MISTAKE,
        "markers that had no effect",
        "A test function's own ``flux`` marker has settings for an instance, but the test requests none. The marker "
        "alone starts nothing, so any job went to another Flux.",
    ),
    "marker-ignored": Code(
        MISTAKE,
        "markers that had no effect",
        "None of the test's instances has a value that its ``flux`` marker sets. A test's markers do not apply if a "
        "class, module, package or session fixture calls ``flux_instance_factory``. This is only a notice for the "
        "marker of a class or module, which may be meant for other tests.",
    ),
    "fresh-ignored": Code(
        NOTICE,
        "markers that had no effect",
        "A test with ``fresh=True`` received the instance of ``--flux-uri`` or ``--flux-attach``, not a private "
        "one. As an error, this stops the test before its function runs.",
    ),
    "missed-fault": Code(
        MISTAKE,
        "planned faults that never happened",
        "A planned fault never happened, so the test did not exercise it. This is only a notice if the fault comes "
        "from the marker of a class or module, and the test requests no fixture of pytest-flux.",
    ),
    "clock-jumped": Code(
        NOTICE,
        "the clock jumped over work or a real timer",
        "Virtual time moved on while a thread or process was working, or waiting in a way that the clock cannot"
        " see. Inside ``follow()``, the calls ``advance()``, ``run_until()`` and ``wait_all()`` wait up to two "
        "seconds for each busy thread or program of the test, and then move time anyway. In total, they wait "
        "for at most a quarter of the instance's timeout.",
    ),
    "removal-refused": Code(
        NOTICE,
        "real files that were protected from virtual time",
        "Under ``follow(processes=True)``, a Python program got a ``PermissionError`` when it tried to remove a "
        "`protected file <your-files.rst#virtual-time>`_ after it had seen a virtual age. Only the "
        "first such file of each process is reported.",
    ),
    "waits-stretched": Code(
        NOTICE,
        "waits that were stretched",
        "``follow(stretch=...)`` lengthened at least one wait. A tool that gives up after a number of polls or "
        "retries may have passed only for that reason. See `tools that poll often "
        "<clock.rst#tools-that-poll-often>`_.",
    ),
    "output-omitted": Code(
        NOTICE,
        "streams of output() that are always empty",
        "The test read a stream of ``output()`` that went to ``/dev/null``, or a ``stderr`` that went to the "
        "file of ``stdout``. An assertion that such a stream lacks some text checked nothing.",
    ),
    "program-ended": Code(
        NOTICE,
        "programs that were ended",
        "A test or fixture left a program running outside any job. The program was terminated at `teardown "
        "<instances.rst#teardown>`_, or when the test exceeded its ``stall_timeout``. ``--flux-keep-programs`` "
        "leaves such programs running.",
    ),
    "program-killed": Code(
        NOTICE,
        "programs that were ended",
        "A program was killed because a stalled test was waiting for it, because it blocked the run after a "
        "stall, or because ``run()`` timed out. The notice also names programs that were killed along with their "
        "instance: those of an instance that a wider fixture started with ``pytest_flux.start()``, and daemons "
        "that were started there inside ``follow(processes=True)``. ``--flux-keep-programs`` does not prevent any of "
        "this.",
    ),
    "stale-worker": Code(
        NOTICE,
        "pool workers without the test's environment",
        "Inside an instance, the test gave a task to a process pool whose workers were started earlier. Their"
        " environment points to another instance, or does not include one of the test's stand-ins. This is "
        "harmless if the task does not use Flux.",
    ),
    "stderr-unchecked": Code(
        NOTICE,
        "check() could not read all of a job's stderr",
        "``check()`` passed, but may have missed errors in the job's stderr. This happens if the job's "
        "output file was moved or deleted, although embedded brokers keep a copy of its first 8 MiB.",
    ),
    "stderr-ambiguous": Code(
        NOTICE,
        "check() could not interpret a job's stderr",
        "``check()`` passed, but may have missed errors in the job's stderr. Either csh or zsh ran in a language "
        "other than English, or an error on real brokers is in a file that several jobs share.",
    ),
    "endless-here-document": Code(
        MISTAKE,
        "here-documents that never ended",
        "``check()`` found that bash did not see the end marker of a here-document. So bash took the rest of "
        "the script for the document's text.",
    ),
    "exec-not-started": Code(
        NOTICE,
        "programs that flux exec could not start",
        "``check()`` passed, but the job's stderr shows that ``flux exec`` could not find or execute a program. "
        "This is harmless if the script handles the error.",
    ),
    "shell-unwatched": Code(
        NOTICE,
        "shells that check(strict=True) could not watch",
        "``check(strict=True)`` passed, but the job ran commands with ``bash -c``, or gave them to bash as its "
        "input. A failure among these commands counts only if it becomes the exit status of that bash. "
        "The notice also names a script that may set its own ERR trap through a helper function, and an EXIT "
        "trap with a bare ``exit``.",
    ),
    "real-time-shown": Code(
        NOTICE,
        "scripts whose timers did not follow the virtual clock",
        "``check()`` passed, but a script uses ``$SECONDS`` or a similar variable that shows real time, although "
        "the clock jumped. If the script also compared the value, ``check()`` would fail.",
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
    "database-reused": Code(
        NOTICE,
        "the installed Flux is too old",
        "The ``rundir`` contains the ``content.sqlite`` of an earlier instance. An older flux-core keeps its "
        "database there, so the test may have seen old jobs and keys.",
    ),
    "job-never-ran": Code(
        NOTICE,
        "jobs that real brokers could not run",
        "An installed Flux failed a job only because its nodes are fake, so the test did not exercise the job's "
        "program. See `Which broker runs <instances.rst#which-broker-runs>`_.",
    ),
    "block-left-open": Code(
        NOTICE,
        "environ() blocks that outlive their instance",
        "An ``environ()`` block was still open when its instance stopped, for example in a suspended generator, a "
        "thread or the ``ExitStack`` of a fixture. Until it ends, ``FLUX_URI`` leads nowhere, so that its code "
        "cannot reach your real jobs. Later tests can use their own instances, but not your allocation.",
    ),
    "unused-instance": Code(
        MISTAKE,
        "instances that were never used",
        "A call such as ``flux_instance(size=4)`` returns another instance, and the test did not use that object. "
        "This is only a notice unless the test discards the result, runs no plain command, and then uses the "
        "instance that it had before.",
    ),
    "jobs-not-awaited": Code(
        MISTAKE,
        "jobs that a loop has missed",
        "The test looped over an empty result of ``wait_all()``. A job was submitted later and failed, and the "
        "test never got it from the instance.",
    ),
    "unread-jobs": Code(
        MISTAKE,
        "jobs in an instance that the test does not examine",
        "Plain commands submitted jobs to the instance that the test started last, but the test reads only the "
        "jobs or rejections of an earlier instance.",
    ),
    "ran-in-tmp": Code(
        MISTAKE,
        "jobs without a working directory",
        "A job could not enter its working directory. A cluster would run it in ``/tmp``, among other files. Here "
        "it gets an empty directory, which is removed when the job ends. On real brokers, a job that clears its "
        "environment is reported only by ``check()``. If the instance is nested or attached, or has its own "
        "``conf.shell_initrc``, such a job does run in ``/tmp``.",
    ),
    "write-refused": Code(
        NOTICE,
        "writes that the sandbox refused",
        "``check()`` passed, although the sandbox kept a command of the job from changing a file.",
    ),
    "not-examined": Code(
        MISTAKE,
        "checks that could not read their evidence",
        "An ``error:`` filter, a condition or ``check(strict=True)`` `lacked its evidence "
        "<failures.rst#what-filters-see>`_, as after ``kill()``, so the test could have passed wrongly. This "
        "is only a notice for a bad day, for the job of an earlier test, and for a call of a condition in the "
        "background.",
    ),
    "rejections-not-recorded": Code(
        NOTICE,
        "rejected submissions are not recorded",
        "``error:rejected-submission`` is set, but real brokers and attached instances do not record rejections. "
        "Only the first test that this concerns is named.",
    ),
    "fixture-job-failed": Code(
        NOTICE,
        "failed jobs of fixtures",
        "A test with ``error:job-failed`` requested a class, module, package or session fixture whose job "
        "failed or timed out. The filter covers only the test's own jobs.",
    ),
    "fault-not-undone": Code(
        NOTICE,
        "faults that may still be in effect",
        "A fault could not be ended in an instance that outlives the test, such as one from ``--flux-uri``.",
    ),
    "records-lost": Code(
        NOTICE,
        "evidence was lost because the disk was full",
        "A finding or a rejected submission could not be recorded, so ``check()`` and ``rejections`` may miss it. "
        "If a jump of the clock was not recorded, older files may seem too new.",
    ),
    "internal-error": Code(
        NOTICE,
        "errors in pytest-flux",
        "pytest-flux could not examine the test, so other findings may be missing. Please report this.",
    ),
    # -- errors
    "job-limit": Code(
        ERROR,
        "limit exceeded",
        "A limit of pytest-flux ended a job that Flux would have run. For an instance from ``start()``, "
        "``stop()`` raises ``InstanceError`` instead.",
    ),
    "system-limit": Code(
        ERROR,
        "limit exceeded",
        "An embedded broker or a stand-in ran out of file descriptors (``ulimit -n``) or processes (``ulimit -u``). "
        "Each running task needs about six descriptors.",
    ),
    # -- causes; those that have no time are shown in this order
    "output-protected": _cause(
        "A job's output file lies in a directory that the sandbox protects, such as the project."
    ),
    "flux-pitfall": _cause(
        "A command or broker behaved as flux-core does, in a way that often surprises. For example, ``--`` "
        "before the script of ``flux batch`` shifts the script's arguments."
    ),
    "wait-cut-short": _cause(
        "A command such as ``flux submit --wait`` lost its broker. As on flux-core, it `exited with 0 "
        "<faults.rst#commands-that-lose-their-broker>`_, as if its jobs had finished."
    ),
    "input-not-buffered": _cause(
        "Input for a job was held back, because its pipe is still open and the command lacks ``--unbuffered``."
    ),
    "race-lost": _cause(
        "A request came too early and `lost a race <pedantic.rst#races>`_: it failed, or got an outdated answer."
    ),
    "job-failed": _cause("A job of the test failed."),
    "rejected-submission": _cause("A submission was rejected, and so left no job."),
    "shell-error": _cause(
        "A shell could not run a line of a job's script, or ``check()`` found a command whose failure "
        "nothing handled."
    ),
    "missing-program": _cause("A job failed because it lacked a program or stand-in."),
    "step-failed": _cause("A job inside a batch job or allocation did not complete."),
    "worker-without-instance": _cause(
        "Inside an instance, a task went to a process pool whose workers were started outside any instance, or "
        "before its restart."
    ),
    "timeout-expired": _cause(
        "A ``timeout`` command expired in virtual time. To guard against hangs, use ``/usr/bin/timeout``."
    ),
    "unsatisfiable": _cause(
        "A job requested more than the instance has. By default, there is one node per broker, with your "
        "machine's cores and GPUs; ``cores=`` and ``gpus=`` set other counts."
    ),
    "time-limit": _cause("A job exceeded its time limit."),
    "dependency-failed": _cause(
        "A job cannot start, because the job that it depends on did not have the required result, such as "
        "success for ``afterok``."
    ),
    "mpi-mismatch": _cause("A job's Open MPI cannot use the PMI that the instance offers."),
    "outside-environ": _cause(
        "Code used ``flux`` or ``FLUX_URI`` without the environment of the test's instance. It replaced that "
        "environment, or runs `outside the instance <instances.rst#finding-the-instance>`_, as a fixture of wider "
        "scope does."
    ),
    "no-flux-uri": _cause("A guest's code read ``FLUX_URI``, which is not set on a login node."),
    "stale-handle": _cause("The test used a ``flux.Flux`` handle that is connected to an earlier test's instance."),
    "no-bindings": _cause("``import flux`` failed. See `Python bindings <python.rst>`_."),
    "blocked-bindings": _cause("A guest's program imported the bindings of an installed Flux."),
    "unsplit-command": _cause("A whole command line was taken as the name of a program."),
    "thread-died": _cause("A thread of the test, or of a Python program that it waits for, raised an exception."),
    "program-crashed": _cause("A Python program under ``follow(processes=True)`` died of an exception."),
    "exception-logged": _cause("Code in the test's process caught and logged an exception."),
    "step-starved": _cause("A batch job timed out while a step was waiting for another one's resources."),
    "future-failed": _cause(
        "A future or asyncio task raised an exception, and the code that is waiting holds a reference to it."
    ),
    "program-failed": _cause("A program of the test exited with an error."),
    "deadlock": _cause("Every thread of the test is waiting for another one, without a timeout."),
    "no-response": _cause("Rank 0 is suspended, or does not respond."),
    "unread-pipe": _cause("A program cannot write, because its parent does not read the pipe."),
    "awaiting-input": _cause("A job or program is reading its standard input, which stays open."),
    "process-blocked": _cause("A process is suspended, or is waiting for a file lock or the other end of a FIFO."),
    "background-process": _cause(
        "A job's command exited, but left a process running. As in flux-core, the job waits for that process."
    ),
    "job-held": _cause("A job has the urgency or priority 0."),
    "queue-stopped": _cause("A job's queue is stopped. As in flux-core, named queues must be started."),
    "nodes-unavailable": _cause("A job needs nodes that are drained or offline."),
    "clock-stopped": _cause(
        "An event is scheduled for a later virtual time, but nothing advances the manual clock. ``run()``, "
        "``job.wait()`` and subprocesses move it only inside ``follow()``."
    ),
    "clock-crawls": _cause("A loop polls so often that virtual time moves slowly."),
    "clock-held": _cause("A process or thread keeps time from jumping."),
    "real-time-wait": _cause(
        "A mock job, stand-in, ``sleep`` or begin time needs real time, because the instance has no virtual clock."
    ),
    "resources-busy": _cause("A job is waiting for resources that other jobs use."),
    "virtual-timeout": _cause("A timeout of the tested code expired in virtual time."),
    "job-canceled": _cause("A job was canceled."),
    "job-running": _cause(
        "A job is still running. A report uses a more precise code if one applies, such as ``awaiting-input``, but "
        "``error:job-running`` covers every running job."
    ),
    "job-pending": _cause(
        "A job is waiting for a dependency, the scheduler, a prolog or an epilog. ``error:job-pending`` also covers "
        "the jobs that wait for a more precise reason, such as ``resources-busy``."
    ),
    "thread-finished": _cause("A thread has already finished, and the code that is waiting holds a reference to it."),
    "no-job-services": _cause("The instance's ``personality`` setting leaves out the services that run jobs."),
    "no-jobs": _cause("No job reached any of the test's instances."),
    "python-off-clock": _cause("A job runs Python outside ``follow(processes=True)``, so it sees real time."),
    "command-failed": _cause("A ``flux`` command failed with an error message during the test."),
    "request-failed": _cause("A request through the Python bindings failed during the test."),
    "stand-in-unused": _cause(
        "A stand-in was never called. Make this an error to catch every stand-in that is bypassed entirely."
    ),
    "all-jobs-completed": _cause("Every job succeeded. The finding names the last job's directory and new files."),
    "retried": _cause("A job failed or was rejected, and its command was submitted again."),
}
