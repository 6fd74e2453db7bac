"""The known differences between embedded brokers and flux-core, classified by their effect on a test.

A difference that is not listed here is a bug. ``docs/reference.py`` generates pages from this table, so keep the
texts short, and use single backticks for code. ``test_differences.py`` fails when an entry is no longer true.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from pytest_flux.protocol import changes
from pytest_flux.protocol.idset import decode_idset

LENIENT = "lenient"
"""A test can pass here and fail on flux-core. Reported, because a correct test may rely on it too."""
RACE = "race"
"""Lenient because we answer sooner than flux-core. Pedantic mode loses the race every time. By default, only the
requesting process loses it, and only if it nearly always does on flux-core (``races/default_tracker.py``)."""
UNDETECTED = "undetected"
"""Lenient, but neither reported nor changed by pedantic mode. Avoid adding these."""
INTENDED = "intended"
"""Embedded brokers deliberately spare the user a hang, a leak or a loss of jobs. Not reported."""
STRICT = "strict"
"""A test can fail here and pass on flux-core."""
COSMETIC = "cosmetic"
"""Only wording, statistics or incidental values differ."""


class Difference(NamedTuple):
    """One difference: what embedded brokers do (``here``) and, unless it is obvious, what flux-core does (``there``).

    ``system_only`` matches lines that only real brokers print on stderr, and ``varying`` the parts of a tool's output
    that differ. ``lost`` lists, by file and number, the tests of flux-core's suite that fail for this reason; a test
    that fails because an earlier one did is listed with that one. The tests of ``t4000`` are numbered differently in
    each run, so they are listed as test 1 of the script in ``t/issues/`` that they run: ``t4182``, ``t4379``,
    ``t4583`` and ``t7884``. If only some releases of flux-core differ, they are those ``since`` or ``before`` a
    change. The manual lists a difference first if it ``is_common``, so that an ordinary test may meet it.
    """

    kind: str
    here: str
    there: str = ""
    system_only: tuple[str, ...] = ()
    varying: tuple[str, ...] = ()
    lost: str = ""
    since: changes.Change | None = None
    before: changes.Change | None = None
    is_common: bool = False

    def lost_tests(self) -> list[tuple[str, int]]:
        """Return the file and number of each test in ``lost``."""
        files = [entry.split(" ") for entry in self.lost.split("; ") if entry]
        return [(file, number) for file, numbers in files for number in decode_idset(numbers)]


DIFFERENCES = {
    "modules log less": Difference(
        COSMETIC,
        "Built-in modules do not log when they are loaded, removed or working.",
        system_only=(
            r"broker\.info\[\d+\]: (un)?loading [\w-]+$",
            r"broker\.debug\[\d+\]: (insmod|rmmod) [\w-]+$",
            r"broker\.debug\[\d+\]: module [\w-]+ exited$",
            r"overlay\.crit\[\d+\]: module exiting abnormally$",
            r"broker\.err\[\d+\]: error loading builtins: overlay is unexpectedly finalizing$",
            r"broker\.err\[\d+\]: overlay: Invalid argument$",
        ),
        lost="t0027 20; t2010 10; t2808 21",
    ),
    "services of a module have a fixed order": Difference(
        COSMETIC,
        "`flux module list` shows the services of a module in a fixed order.",
        "It shows them in the order of a hash table.",
    ),
    "a failed start is reported sooner": Difference(
        COSMETIC,
        "If a job fails to start, `flux run` usually prints the exception before the shell's messages, instead of "
        "after them. flux-core's own command may also print the exit code before them.",
    ),
    "losses are noticed at once": Difference(
        RACE,
        "Rank 0 notices a dead child immediately.",
        "It notices at the next message to that child.",
        lost="t4583 1",  # run by t4000
    ),
    "other ranks notice losses at once": Difference(
        UNDETECTED,
        "When a broker dies, its parent and children in the tree of brokers notice immediately.",
        "A broker notices a dead child only when it next sends it a message. It never notices a dead parent "
        "that was connected over ipc://.",
    ),
    "namespaces are removed immediately": Difference(
        UNDETECTED,
        "The name of a KVS namespace can be used again as soon as the namespace has been removed.",
        "Creating the namespace again fails until the next heartbeat.",
    ),
    "nested instances archive their jobs": Difference(
        COSMETIC, "A nested instance stores its jobs in the key `guest.pytest-flux-jobs` of its job, for `Job.jobs`."
    ),
    "hang-ups are named": Difference(
        COSMETIC, "Commands report a broker that hangs up.", "They print `flux_reactor_run: Success`."
    ),
    "service errors have texts": Difference(COSMETIC, "EPROTO errors explain what is wrong with the request."),
    "long texts are whole": Difference(
        COSMETIC, "`No service matching ... is registered` is not truncated.", "Truncated after 63 characters."
    ),
    "log-stderr-level is a number": Difference(STRICT, "A non-numeric `log-stderr-level` is rejected."),
    "groups are known at once": Difference(
        RACE, "Broker groups are updated before a join returns.", "Updated later."
    ),
    "a short instance ends before --bg connects": Difference(
        STRICT,
        "`flux alloc --bg` may fail if its command fails immediately.",
        "It succeeds once the instance has started.",
    ),
    "job statistics are not repeated": Difference(
        STRICT,
        "A streaming `job-list.job-stats` request gets a second response only when a job changes. flux-core may"
        " repeat the first response.",
        "It can repeat that response if a job changed up to 0.2 s before the request.",
    ),
    "no auxiliary channels": Difference(
        STRICT,
        "A process started with the request `rexec.exec` has no I/O channels besides stdin, stdout and stderr.",
        lost="t0005-rexec 18-21",
    ),
    "modules are built in": Difference(
        STRICT,
        "C modules need an installed flux-core and cannot run alongside a built-in module of the same name.",
        is_common=True,
    ),
    "Fluxion has no resource graph": Difference(
        STRICT,
        "With `scheduler=fluxion`, the only resources are nodes, cores and GPUs, and `flux ion-resource` is missing.",
        is_common=True,
    ),
    "jobtap plugins in C": Difference(
        STRICT,
        "Jobtap plugins in C need an installed flux-core. That includes those that ship with it, such as "
        "`alloc-bypass.so` and `submit-hold.so`, but not `perilog.so`. So do its schedulers `sched-backfill` and "
        "`sched-fifo`. Such plugins cannot be loaded at startup, or while a job is active.",
        lost="t2270 42-43; t2290 29-32; t2800 101-103",
        is_common=True,
    ),
    "modules send no requests to the KVS": Difference(
        STRICT,
        "Built-in modules read the KVS directly, so a program that provides the service `kvs` gets no requests from "
        "them.",
        lost="t7884 1",  # run by t4000
    ),
    "one backing store": Difference(
        STRICT,
        "content-sqlite is the only `content.backing-module`.",
        lost="t0011 5-8; t0044 40; t2010 13-16,18,21-22; t3200 13-15; t4379 1",  # t4379 is run by t4000
    ),
    "a temporary database has a journal": Difference(
        COSMETIC,
        "Without a statedir, content-sqlite uses `journal_mode=MEMORY`.",
        "It uses `OFF`.",
        lost="t0012 32-33,35",
    ),
    "content-sqlite names an invalid option": Difference(
        COSMETIC,
        "If content-sqlite rejects the value of an option, `flux module load` names the option.",
        "It prints `Invalid argument`.",
        lost="t0012 37-38",
    ),
    "the newest blob stays in the cache": Difference(
        COSMETIC,
        "The content cache keeps its newest blob, even if that exceeds `purge-target-size`.",
        "It is dropped after `purge-old-entry` seconds.",
        lost="t0012 20",
    ),
    "nested resources keep their order": Difference(
        STRICT,
        "A nested instance keeps the order of its job's hosts in `resource.R`, even if `-Shostlist` gives another.",
        "The ranks follow the attribute.",
        lost="t4182 1",  # run by t4000
    ),
    "no ZeroMQ": Difference(
        STRICT, "There are no ZeroMQ sockets or attributes.", lost="t0013 23-25,27-30,36,38,41-45,48-49; t0019 2,5-14"
    ),
    "no hwloc": Difference(
        STRICT,
        "`resource.topo-get` fails, because cores are counted without hwloc.",
        lost="t2310 17,19-21,23,26; t2619 2,5-9,11; t2712 32",
    ),
    "no hooks for tests": Difference(
        STRICT,
        "flux-core's internal test hooks are missing or ignored.",
        lost="t0017 29,33,35; t0025 50-51; t1000 155-156; t1001 39,41-46; t1005 11,31; t2209 6; t2292 10; "
        "t2418 14; t2712 31",
    ),
    "no libpmi": Difference(
        STRICT,
        "Only jobs that appear to use Open MPI get `FLUX_PMI_LIBRARY_PATH`.",
        lost="t3002 2-4,46,59-60",
        is_common=True,
    ),
    "no rc1 unless it is named": Difference(
        STRICT,
        "flux-core's startup and shutdown scripts (rc1 and rc3) run only if `broker.rc1_path` and "
        "`broker.rc3_path` name them. Without them, an instance with a short command can exit so soon that "
        "flux-core's `flux alloc --bg` reports `instance startup failed`.",
        lost="t2712 17; t2808 10-11",
    ),
    "every request has one response": Difference(
        COSMETIC, "Module statistics count requests only, and `--clear-all` has no effect.", lost="t0003 33"
    ),
    "hostile clients are cut off": Difference(STRICT, "Clients that violate the protocol are disconnected."),
    "a killed broker leaves no statedir": Difference(
        COSMETIC,
        "The temporary statedir is inside the rundir.",
        "It can outlive a killed broker.",
        lost="t0036 25,40",
    ),
    "signals are heard from the start": Difference(
        INTENDED, "A broker exits if it receives a signal during startup.", "The signal is ignored."
    ),
    "pipelines are not hung up": Difference(
        INTENDED,
        "At a prompt, `flux-start COMMAND | sort` prints its result.",
        "The exiting broker sends SIGHUP to the whole pipeline.",
    ),
    "stopped programs": Difference(INTENDED, "^Z in a terminal suspends the instance.", "The instance hangs."),
    "unkillable tasks are killed": Difference(
        INTENDED,
        "When a job exceeds `exec.max-kill-count` or `exec.max-kill-timeout`, its tasks are killed.",
        "They keep running.",
        lost="t2406 21,37,39-40,45",
    ),
    "a failed singleton is no longer counted": Difference(
        INTENDED,
        "After a pending job has failed because it names `singleton` twice, later singletons with its name run.",
        "They wait forever.",
    ),
    "an unread terminal fails its job": Difference(
        INTENDED, "A job with `-o pty.capture=0` fails, unless it has `pty.interactive`.", "It never finishes."
    ),
    "the terminal of a killed shell closes normally": Difference(
        COSMETIC,
        "If a job shell is killed, a client that is attached to its terminal prints `session exiting`.",
        "It prints `pty disappeared`.",
        lost="t2612 4",
    ),
    "job-ingest runs on every rank": Difference(
        COSMETIC,
        "`flux module list` shows job-ingest on ranks above its `max-fluid-generator-id`.",
        "The module exits there.",
        lost="t2100 32",
    ),
    "fewer hops": Difference(COSMETIC, "`flux ping` shows two fewer hops."),
    "JSON is read by Python": Difference(
        COSMETIC, "JSON errors are worded by Python's parser, not by jansson.", varying=(r"(?<=invalid JSON: ).*",)
    ),
    "descriptors are numbered as they come": Difference(
        COSMETIC, "`PMI_FD` has a different value.", varying=(r"(?<=PMI_FD=)\d+",)
    ),
    "no shell plugins": Difference(
        COSMETIC,
        "`-o verbose` does not trace shell plugins.",
        varying=(r"^\S+: flux-shell\[\d+\]: +(DEBUG|TRACE|stderr|stdout).*",),
    ),
    "no LD_LIBRARY_PATH": Difference(
        COSMETIC, "Commands do not set `LD_LIBRARY_PATH`.", varying=(r"^LD_LIBRARY_PATH=.*",)
    ),
    "the heartbeat begins later": Difference(
        COSMETIC,
        "The heartbeat and cron start later, so `flux module list` shows other idle times.",
        varying=(r"^(heartbeat|cron)\b.*",),
    ),
    "no plugins of shells and brokers": Difference(
        STRICT,
        "The shell options `initrc`, `userrc` and `hwloc.xmlfile` fail the job, and the attribute "
        "`conf.shell_initrc` has no default.",
        lost="t2406 25-26,28; t2418 9-10,15; t2602 51-54,56; t2603 1-3,5-8,10-16,18-30; "
        "t2604 29-32,34,36-40,42-56,58-59; t2606 51; t2608 2-45,48-52,55-59,62-66,69-73,76-80,83-87,92,94-97; "
        "t2609 3; t2614 13-14; t2616 25; t2624 2-25,27-31; t2719 11-12,14; t3001 1-2,6-8",
        is_common=True,
    ),
    "a step may be as long as its allocation": Difference(
        LENIENT,
        "On a virtual clock, a job inside an allocation may ask for all but a fraction of a second of the time "
        "that the allocation has left.",
        "That job may be rejected, because some of this time passes before the request arrives.",
    ),
    "nothing outlives an instance": Difference(
        INTENDED, "Background processes are killed when the instance exits.", "They keep running."
    ),
    "nothing runs in /tmp by accident": Difference(
        STRICT,
        "A job or `flux exec` that cannot enter its directory gets an empty one, which is removed when it ends.",
        "It runs in `/tmp`. In a test, jobs on real brokers also get an empty directory.",
        is_common=True,
    ),
    "user namespaces do not make TMPDIR unsafe": Difference(
        UNDETECTED,
        "In a user namespace, a job keeps a `TMPDIR` below directories that seem to belong to `nobody`.",
        "Outside pytest-flux, the job's `TMPDIR` is reset to `/tmp`.",
        lost="t2626 18",
        since=changes.SAFE_TMPDIR,
    ),
    "directories in /tmp have random names": Difference(
        COSMETIC, "`FLUX_JOB_TMPDIR` has a random name when it is outside the rundir."
    ),
    "exit code of a job shell that gives up": Difference(
        UNDETECTED,
        "A fatal error in the job shell (the process that starts a job's tasks) gives exit code 1.",
        "The exit code is sometimes 143.",
    ),
    "no debuggers": Difference(
        STRICT, "Debuggers cannot stop tasks at startup (`stop-tasks-in-exec`).", is_common=True
    ),
    "an interrupted wait is no success": Difference(STRICT, "^C makes `flux submit --wait` and `flux watch` fail."),
    "a lost answer is an error": Difference(STRICT, "Commands fail if stdout cannot be written."),
    "help is in our words": Difference(
        COSMETIC, "Help texts differ, and `flux kvs --help` exits with 0.", "Exits with 1."
    ),
    "mapped files are copied": Difference(
        LENIENT,
        "`flux archive create --mmap` copies the file.",
        "Later changes to the file corrupt the archive.",
        lost="t0033 4; t2617 24",
    ),
    "filemap": Difference(STRICT, "The deprecated `flux filemap` is missing."),
    "no values below values": Difference(
        STRICT, "`flux config set a.b.c` fails if `a.b` is a string.", since=changes.VALUES_BELOW_VALUES
    ),
    "names of keys have no empty part": Difference(
        STRICT, "`flux config set a. 1` fails.", "It creates the table `a`, and drops the value."
    ),
    "units of cron": Difference(STRICT, "`flux cron` rejects malformed arguments."),
    "byte order marks are rejected": Difference(
        STRICT,
        "Commands and brokers reject files with a byte order mark, which flux-core rejects or silently misreads.",
    ),
    "no trailing comma in an inline table": Difference(
        STRICT,
        "TOML files must not have a comma at the end of an inline table, as in `{ b = 1, }`.",
        "It is accepted.",
    ),
    "Spectrum MPI is not preloaded": Difference(
        COSMETIC, "`-o mpi=spectrum` adds IBM's library to `LD_PRELOAD` only if the library is installed."
    ),
    "certificates and plugins": Difference(
        STRICT, "`flux keygen` and some `flux config builtin` keys are missing.", lost="t0041 9", is_common=True
    ),
    "ssh is not needed for the own host": Difference(
        UNDETECTED,
        "URIs of the local host work without ssh.",
        "They need a running sshd, which clusters have but containers often lack.",
    ),
    "flux proxy compares no versions": Difference(
        UNDETECTED,
        "`flux proxy` connects to an instance of any release.",
        "It refuses another minor version, unless you pass `--force`.",
    ),
    "brokers are offered PMI 1.1": Difference(
        INTENDED,
        "`flux-start`, and jobs that start an instance, answer a request for PMI 1.1 with 1.1.",
        "The answer is 1.2, which the brokers of older releases reject.",
        since=changes.PMI_GROUPS,
    ),
    "jobs do not notice that job-exec is gone": Difference(
        LENIENT,
        "If the site declares an older release, running jobs continue when the broker module job-exec is unloaded.",
        "They are lost.",
        before=changes.JOBS_END_WITH_EXECUTION,
    ),
    "ISO dates are rejected": Difference(
        STRICT,
        "Commands reject a date with a `T`, such as `2030-01-31T12:00`, which flux-core silently misreads.",
        is_common=True,
    ),
    "arguments that resemble options": Difference(
        LENIENT,
        "`flux run app --task 1` works with any `flux-version`.",
        "An older release, unless it runs on a recent Python, rejects `--task` as an ambiguous abbreviation.",
        before=changes.NO_ABBREVIATIONS,
    ),
    "local URIs work across nodes": Difference(
        LENIENT,
        "The `local://` URI of a batch job works on all fake nodes and the login node.",
        "It works only on its own node.",
    ),
    "what is missed first": Difference(
        COSMETIC,
        "If a jobspec lacks several keys, the error may name a different one.",
        varying=(r"(?<=Missing key \()\w+",),
    ),
    "words of a few complaints": Difference(
        COSMETIC,
        "A few errors are worded differently, and `flux update` shows a different number of digits.",
        lost="t0001 116; t0036 42",
    ),
    "who refuses a configuration": Difference(
        COSMETIC, "If several modules reject a configuration, `flux config load` always names job-manager."
    ),
    "input for a job that has ended": Difference(
        LENIENT,
        "A job may finish with up to 4 MiB of its input left, unless it had finished before `flux job attach` "
        "started. This is reported from 128 KiB.",
        "The command often fails, and the more input is left, the more often.",
        lost="t2607 10",
    ),
    "recovery runs anywhere": Difference(
        INTENDED,
        "Recovery starts as rank 0 on any host, purges no jobs, and ignores the site's plugins and missing files.",
        "It needs the first host of `[bootstrap]`, and applies the whole configuration.",
    ),
    "recovery keeps pending jobs with Fluxion": Difference(
        INTENDED,
        "In a recovery with Fluxion's policy `fcfs`, saved jobs that ask for nodes (`-N`) stay pending.",
        "Fluxion fails those at the head of a started queue, so pytest-flux defaults to sched-simple.",
    ),
    "tests have no time limit of Slurm": Difference(
        INTENDED,
        "Test instances do not inherit the time limit of a Slurm job, and a restart forgets an earlier limit.",
        "Jobs that would outlast that limit are rejected.",
    ),
    "no sync after a full disk": Difference(
        STRICT,
        "After the disk has been full, syncing the KVS fails until a restart. On flux-core, it fails or hangs.",
    ),
    "traced one by one": Difference(
        COSMETIC, "`overlay.trace` reports an event once per child.", "Once.", since=changes.SINGLE_EVENT_TRACES
    ),
    "numbers are bounded": Difference(STRICT, "Huge values, such as 2^31 tasks, are rejected."),
    "a bad table is named before anything is loaded": Difference(
        COSMETIC, "An invalid configuration table is reported before rc1 runs.", "Reported by rc1.", lost="t0025 9"
    ),
    "the job personality reads R from a file": Difference(
        STRICT,
        'With `personality="job"`, reloading the `resource` module discards changes to the key `resource.R`.',
        "The module reads that key again.",
    ),
    "rank 0 verifies all nodes": Difference(
        STRICT,
        "Reloading the `resource` module on rank 0 drains every node that differs from `resource.R`, unless you pass "
        "`noverify`.",
        "Only the brokers that reload the module check their nodes.",
        lost="t2247 29-30",
    ),
    "resources are known during rc1": Difference(
        UNDETECTED,
        "A startup script on rank 0 can drain another node by its host name.",
        "That can fail, because the other brokers have not reported their resources yet.",
    ),
    "guests share a user id with the broker": Difference(
        UNDETECTED,
        "A guest's programs and jobs run under the broker's user id, and jobs are not signed. Brokers run on "
        "the same host.",
        "Files of the owner and of other users are protected, and jobs are signed with MUNGE.",
        is_common=True,
    ),
    "the login node is this host": Difference(
        UNDETECTED,
        "On a fake node or login node, `uname -n` and C code see this machine's name. So do Python and `flux uri`, "
        "if the site sets `host-names = false`.",
        "All of these report the same name as the `hostname` command.",
        is_common=True,
    ),
    "guests cannot use an installed Flux": Difference(
        STRICT,
        "In a test that runs as a guest, an installed `flux` or libflux can connect only from inside a job.",
        is_common=True,
    ),
    "flux account knows only the site's files": Difference(
        STRICT,
        "`flux account` knows only your own user, and no jobs, priority factors or settings. Unless the site's "
        "files contain the output of `flux account list-banks`, each bank has one share and the parent `root`.",
        is_common=True,
    ),
    "the site's scripts are dropped": Difference(
        LENIENT,
        "A site's prolog, epilog and housekeeping are dropped, unless `conf=` gives their commands, or the table "
        "`[pytest-flux]` their durations.",
        "They delay each job, post events and hold its nodes.",
    ),
    "wrappers get Python": Difference(
        COSMETIC,
        "`--wrap` gives a program such as gdb the Python executable and the broker's script.",
        "It gets the broker's executable.",
    ),
    "negative time limits": Difference(
        STRICT,
        "A jobspec with a negative duration is rejected at submission.",
        "It is accepted; sched-simple allocates the job, and Fluxion denies it.",
    ),
    "banks have no history": Difference(
        UNDETECTED,
        "Fair-share values are constant, other users have no limits, and without bank files every bank is valid.",
        "flux-accounting adjusts priorities to past usage, and rejects unknown banks.",
        is_common=True,
    ),
    "queues keep their order": Difference(
        COSMETIC,
        "`flux queue list`, `flux queue status` and `flux.queue` list queues in the order of the configuration.",
        "In that of a hash table.",
    ),
    "properties keep their order": Difference(
        COSMETIC, "`flux resource list` shows the properties of nodes in a fixed order.", "In that of a hash table."
    ),
    "user ids are not negative": Difference(
        STRICT, "`flux jobs --user=-1 JOBID` fails.", "It ignores any number beside a job id."
    ),
    "a guest's jobs know the launcher": Difference(
        COSMETIC, "`FLUX_START_URI` is set for a guest, so that leaked processes are found.", "It is unset."
    ),
    "no metrics by statsd": Difference(STRICT, "No statsd metrics are sent."),
    "flux in the rundir is a script": Difference(
        COSMETIC, "`RUNDIR/bin/flux` is a script.", "A symbolic link.", lost="t1106 2"
    ),
    "jobspecs have version 1": Difference(STRICT, "Only version 1 jobspecs are accepted.", lost="t2110 13"),
    "jobs are validated in the broker": Difference(
        COSMETIC,
        "`flux module stats job-ingest` shows no validator processes.",
        lost="t2111 5; t2113 3,6,10,12,15,18",
    ),
    "the job shell cannot be replaced": Difference(
        STRICT, "Jobs fail if `exec.job-shell` is not flux-shell.", lost="t2417 9,12,17,22-23,27-30"
    ),
    "J cannot be replaced": Difference(
        STRICT, "A job's signed jobspec (the KVS key `J`) cannot be overwritten.", lost="t2602 4"
    ),
    "shells have their logs at once": Difference(
        RACE, "`guest.output` can be watched as soon as a job starts.", "ENOENT before `shell.init`."
    ),
    "waits for events of a key that has none": Difference(
        STRICT, "`flux job wait-event -p` rejects keys that are not eventlogs."
    ),
    "event logs come in few pieces": Difference(
        LENIENT,
        "Clients that watch an eventlog may keep working after it is overwritten, if they read the KVS directly "
        "or the content is unchanged.",
        "They fail.",
    ),
    "system.batch is not supported": Difference(
        STRICT, "A job with the attribute `system.batch` fails when it starts.", lost="t2613 7"
    ),
    "R has what RFC 20 names": Difference(
        STRICT,
        "`fake-resources.amend-r` cannot add nonstandard keys to the instance's resource set (R).",
        lost="t6010 14-15",
        since=changes.FAKE_NODES,
    ),
    "failed prologs name their host": Difference(
        COSMETIC, "The exception of a failed prolog or epilog always names a host.", "Only if it runs per rank."
    ),
    "fake nodes run tasks": Difference(
        COSMETIC,
        "Fake nodes run real tasks, without CPU affinity. Large stand-in jobs and nested instances have only one "
        "process.",
        "They run only mock jobs.",
        since=changes.FAKE_NODES,
    ),
    "submission plugins": Difference(
        STRICT,
        "Submission plugins need the Python bindings.",
        since=changes.SUBMISSION_PLUGINS,
        is_common=True,
    ),
    "ambiguous files are rejected": Difference(
        STRICT,
        "Files that flux-core silently misreads, such as a script with a `-t 2 h` directive, are rejected.",
        is_common=True,
    ),
    "ignored settings": Difference(LENIENT, "The settings listed below are ignored.", "They take effect."),
    "negative input timeouts": Difference(
        STRICT,
        "A job with a negative `input.batch-timeout` fails when it starts.",
        "Only writing to its standard input fails, as `flux run` does.",
    ),
    "booleans are not counts": Difference(
        STRICT, "A jobspec with `true` as its version or as a count is rejected when it is submitted."
    ),
    "jobs share an output file": Difference(
        LENIENT,
        "Jobs that run at the same time with the same `--output` file keep all their lines if they have several "
        "nodes.",
        "They overwrite each other's lines, unless they have `-o output.mode=append`.",
    ),
    "batch scripts may be in any directory": Difference(
        UNDETECTED,
        "`flux batch` works if the path of the run directory contains white space.",
        "A script without arguments is not found.",
    ),
    "bulksubmit accepts more": Difference(
        LENIENT,
        "`--resources-shape` and `--resources-json` work with `flux bulksubmit` and with `--cc`.",
        "They are ignored in a bulk submission.",
    ),
    "floods of killed tasks are joined": Difference(
        STRICT,
        "If killed tasks leave more than 100,000 unread lines on one node, the rest is stored in blocks, and "
        "`--label-io` labels only the first line of each. Output in files is not affected.",
    ),
    "jobs start in no virtual time": Difference(
        UNDETECTED,
        "On a virtual clock, starting a job or a nested instance takes no time, so a job can finish within a "
        "time limit of 1 ms. On the real clock, a nested instance can start and finish within a limit of one second.",
        "The start counts against the time limit, and the job times out.",
        is_common=True,
    ),
    "steps without a signal are cancelled": Difference(
        UNDETECTED,
        "When a batch job is canceled or gets a signal, its steps of `flux submit` end as CANCELED (after SIGUSR1, "
        "sometimes as FAILED). After SIGINT, so does any step. After the fault `time_out`, a step's status varies.",
        "Such a step ends as FAILED if it has several nodes, or after SIGUSR1. After `time_out`, its status varies.",
        is_common=True,
    ),
    "signal handlers of steps get more time": Difference(
        UNDETECTED,
        "After a signal to a batch job, a step's handler has up to 0.8 seconds on nodes other than the first. On a "
        "virtual clock, the step is canceled only after 0.6 seconds.",
        "The handler races the shutdown of the job's brokers, which can take less than a tenth of a second.",
        is_common=True,
    ),
    "a step that ignores a warning ends sooner": Difference(
        UNDETECTED,
        "If a step on several nodes ignores a SIGUSR1 or SIGUSR2 that its batch script traps, the batch job ends "
        "within seconds.",
        "That can take half a minute, and the step fails with another exit code.",
    ),
    "a nested instance's id fits its locale": Difference(
        UNDETECTED,
        "In a batch job whose locale is not UTF-8, the job's id starts with `f` in the attributes `jobid` and "
        "`jobid-path` and in the environment.",
        "The id keeps the `ƒ` of a UTF-8 parent, so `flux --parent jobs $(flux getattr jobid)` fails under Latin-1.",
    ),
    "tasks start with few descriptors": Difference(
        UNDETECTED,
        "A job runs with a very low limit on open files, such as `--rlimit=nofile=16`.",
        "Its job shell cannot start the tasks.",
    ),
    "jobs need no flux on PATH": Difference(
        UNDETECTED,
        "A job whose `PATH` has `/usr/bin` or `/bin`, where a package would install `flux`, finds that command. For "
        "this, the job gets the instance's `bin` on its `PATH`, and `BASH_ENV`. Jobs also get the bindings on their "
        "`PYTHONPATH`.",
        "These variables are unchanged. If the site installed `flux` elsewhere, the job fails with exit code 127.",
        is_common=True,
    ),
    "pending jobs survive a restart with Fluxion": Difference(
        INTENDED,
        "After a restart with `statedir=` and Fluxion's policy `fcfs`, pending jobs that ask for nodes (`-N`) run.",
        "Under `flux start`, Fluxion fails those at the head of a started queue. pytest-flux prevents that.",
    ),
    "jobs run before all brokers have joined": Difference(
        UNDETECTED,
        "Jobs run on the brokers that are up, even if the resources are not configured.",
        "Without configured resources, no job runs until all brokers have joined.",
    ),
    "jobs lack the properties of queues": Difference(
        COSMETIC,
        "The R of a job omits properties that start with `+`, as RFC 20 specifies.",
        "Older releases keep them.",
        before=changes.NO_LOCAL_PROPERTIES,
    ),
    "a kill loses no jobs": Difference(
        INTENDED,
        "A statedir has every submitted job after rank 0 has been killed.",
        "The jobs since the last checkpoint are lost.",
    ),
    "the output of a failing task is kept": Difference(
        UNDETECTED,
        "When `-o exit-on-error` or `-o exit-timeout=0` ends a job of several tasks, the output of the failing task "
        "is complete.",
        "The lines that this task has just printed are lost, unless the output goes to a file.",
        is_common=True,
    ),
    "resources follow the overlay immediately": Difference(
        UNDETECTED,
        "When `overlay.health` shows the loss of a broker, the list of resources shows it too.",
        "The list changes slightly later; `resource.monitor-waitup` waits for that.",
    ),
    "a recovery fails running jobs": Difference(
        INTENDED,
        "In a recovery, a job that was running is FAILED, and its dependents are released or fail.",
        "Under pytest-flux, which leaves out `job-exec`, the job stays in RUN, and its dependents stay in DEPEND.",
        since=changes.RECOVERY_WITHOUT_EXECUTION,
    ),
    "a new urgency leaves no gap": Difference(
        UNDETECTED,
        "A job that blocks the queue goes on blocking it while `flux job urgency` changes its urgency.",
        "It leaves the queue for a moment, in which a smaller job behind it usually starts, but not always.",
    ),
    "jobs are scheduled at once": Difference(RACE, "A job has R as soon as it is submitted."),
    "eventlogs are committed at once": Difference(
        RACE, "The eventlog is up to date after `submit`, `cancel`, `wait`, `urgency`, `memo` and `update`."
    ),
    "tasks start at once": Difference(RACE, "Tasks get signals as soon as `start` is logged."),
    "output is committed at once": Difference(RACE, "Output is readable as soon as it is written."),
    "jobs are inactive at once": Difference(RACE, "A job is inactive as soon as `finish` is logged."),
    "all ranks see commits at once": Difference(RACE, "Every rank sees a commit as soon as it returns."),
    "nested services are up at once": Difference(RACE, "A nested instance is usable as soon as its URI is known."),
}

_SYSTEM_ONLY = [re.compile(pattern) for difference in DIFFERENCES.values() for pattern in difference.system_only]
_VARYING = [
    re.compile(pattern, re.MULTILINE) for difference in DIFFERENCES.values() for pattern in difference.varying
]


def hide_varying(lines: Sequence[str]) -> list[str]:
    """The answers of a tool without what differs, and without empty lines."""
    text = "\n".join(lines)
    for pattern in _VARYING:
        text = pattern.sub("", text)
    return [line for line in text.splitlines() if line]


def hide_differences(engine: str, stderr: str) -> str:
    """Standard error of an engine without the lines that only real brokers print."""
    if engine == "embedded":
        return stderr
    lines = stderr.splitlines(keepends=True)
    return "".join(line for line in lines if not any(pattern.search(line) for pattern in _SYSTEM_ONLY))


def differs(engine: object, name: str) -> bool:
    """Whether a test has to expect the difference of that name."""
    assert name in DIFFERENCES, f"there is no such difference: {name}"
    return str(engine) == "embedded"
