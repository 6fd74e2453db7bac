"""The changes between releases of flux-core that pytest-flux knows about: one row for each, the oldest first.

Code and tests name a row, never a release, and ask :meth:`Change.is_in` about the release that they mean:

* the site's, which embedded brokers and commands imitate: ``environment/site_environ.py:has``;
* that of an installed Flux: ``launcher/engine.py:Engine.lacks`` before the start, and
  ``client/releases.py:version_without`` afterwards.

If a broker's answers show the difference, prefer to look at them, as ``client/releases.py`` does.

flux-sched and flux-accounting are released with flux-core each month, so its version stands for theirs.
"""

from __future__ import annotations

from pytest_flux.protocol.release import Release, parse_release


class Change:
    """A feature or behavior that flux-core has had ``since`` a release.

    The other arguments are for the manual. ``title`` says what is new. ``installed`` says what happens with an older
    installed Flux, and lists the row in ``docs/platforms.rst``. ``site`` says what a site that declares an older
    release gets, and lists the row in ``docs/site-files.rst``. Rows with neither are for messages and tests.
    """

    def __init__(self, since: str, title: str, *, installed: str = "", site: str = "") -> None:
        self.since = since
        self.title = title
        self.installed = installed
        self.site = site

    def is_in(self, release: Release) -> bool:
        """Whether a release has this change."""
        return release >= parse_release(self.since)


RESOURCE_EVENTS = Change("0.62", "The resource eventlog has its present form")
PROCESS_MATCHTAGS = Change("0.64", "``rexec.write`` finds a process by its matchtag instead of its pid")
KEPT_RUNDIR = Change("0.64", "A broker keeps a ``rundir`` that it has created on request")
SINGLE_EVENT_TRACES = Change("0.65", "``overlay.trace`` reports each event once")
MODULE_SERVICE = Change("0.66", "``module.list`` and ``module.remove``")
HOST_NAMES = Change(
    "0.68",
    "``--test-hosts`` sets the attribute ``hostlist``",
    installed="Also pass ``-Shostlist``; the setting ``hosts=`` does that for you",
)
STDIN_CREDITS = Change(
    "0.68", "Flow control for the input of ``flux exec``", installed="Large input may overflow a buffer"
)
CLOSED_DESCRIPTORS = Change("0.68", "The programs of ``flux exec`` inherit no stray descriptors")
VERIFY = Change("0.69", "``--flux-verify``", installed="No request is checked")
NO_CALIPER = Change("0.70", "Brokers can no longer be built with Caliper")
UNBUFFERED_EVENTS = Change("0.70", "``flux job wait-event`` prints each line immediately")
OUTPUT_FOR_EACH_TASK = Change(
    "0.71",
    "The shell can write an output file for each task or node",
    site="Streams that share a file keep their own ``label``, and ``-o output.stderr.type=kvs`` always works.",
)
NO_NATIVE_PMI_KVS = Change(
    "0.71", "``-o pmi-simple.kvs=native`` is removed", site="``-o pmi-simple.kvs=native`` is accepted."
)
PLAIN_PYTHON_PATH = Change("0.71", "Not every command adds to ``PYTHONPATH``")
RESOURCE_JOURNAL = Change("0.72", "``resource.journal``")
TRUNCATED_LISTS = Change(
    "0.75",
    "``flux jobs`` reports a truncated list, and applies ``--count`` to job ids",
    site="``flux jobs`` lists every job that you name, whatever ``--count`` is.",
)
SUBMISSION_PLUGINS = Change("0.77", "Plugins for the submission commands")
MODPROBE = Change(
    "0.77", "``flux modprobe``", installed="A startup script loads the broker modules that ``personality=`` selects"
)
NEW_CHECKPOINTS = Change(
    "0.77", "Starting from a statedir of a newer release", installed="Needs the embedded broker, or a dump"
)
TEMPORARY_STATEDIR = Change(
    "0.78",
    "Starting empty in a reused run directory",
    installed="Earlier jobs and keys return, and a warning says so",
)
# Two earlier releases have `flux modprobe`, but their rc1 does not use it by default.
RECOVERY_WITHOUT_EXECUTION = Change(
    "0.79", "Recovery without ``job-exec`` and ``cron``", installed="Cron entries may run, and a warning says so"
)
NO_JOB_CANCEL = Change("0.79", "``flux job cancel`` is removed", site="``flux job cancel`` exists.")
REMOVING_ATTRIBUTES = Change(
    "0.80",
    "Removing an attribute that a test has added",
    installed="The instance cannot be reused, so the next test gets a new one",
)
NON_ASCII_DUMPS = Change("0.80", "Restoring a dump with non-ASCII keys", installed="``flux restore`` fails")
WAITABLE_PROCESSES = Change("0.80", "``rexec.wait``")
LOGGED_COMMANDS = Change("0.80", "The broker logs the commands that succeed")
HELP_TOPICS = Change(
    "0.80", "The submission commands have ``--help=TOPIC`` and no ``-h``", site="``flux run -h`` prints the help."
)
BROKER_UUID = Change("0.81", "The attribute ``broker.uuid``")
VALIDATED_HOSTS = Change("0.81", "The validator checks constraints on hosts")
PYPI_BINDINGS = Change(
    "0.82", "``import flux`` from PyPI's ``flux-python``", installed="Use the bindings of the installed Flux"
)
STREAMED_JOB_LIST = Change("0.82", "``job-list.list`` streams its answers")
MISSING_SHELL_ERROR = Change("0.82", "A broker that cannot run the user's shell fails with its exit code")
VALUES_BELOW_VALUES = Change("0.82", "``flux config set`` replaces a value that is in the way of a key")
SLURM_LIMIT = Change("0.83", "Inheriting the time limit of a Slurm job", installed="The instance has no time limit")
NODE_NAMES = Change("0.83", "``hosts=`` names the nodes", installed="The resource set has the name of your machine")
SHELL_LOGS_AFTER_CLOSE = Change(
    "0.83",
    "A job shell crashes if it logs to a shared file after its last task",
    site="``-o verbose`` and ``-o sysmon`` work in a job whose nodes share a file for standard error.",
)
CONF = Change(
    "0.84",
    "``conf=`` and ``--conf``",
    installed="The values are passed to Flux in a file. Combining them with other configuration files or with "
    "recovery needs the embedded broker",
)
RECOVERY_WITHOUT_SCRIPTS = Change(
    CONF.since,
    "Recovery without the site's ``[job-manager]`` table",
    installed="The scripts in that table may run, and a warning says so",
)
# Older brokers cannot add --conf to a directory of files.
GENERATED_TABLE = Change(
    CONF.since,
    "A generated ``[bootstrap]`` table for ``--test-start-mode=leader``",
    installed="Rank 0 waits for all ranks, unless you pass your own table",
)
PYTHON_MODULES = Change("0.84", "Broker modules in Python", installed="Use the embedded broker")
SIMPLE_GPUS = Change(
    "0.84", "GPUs with sched-simple", installed="Such jobs are denied; ``--flux-verify`` does not check GPUs"
)
NO_HOST_PROPERTIES = Change("0.84", "A host's name is not a property", site="``--requires=NAME`` selects a host.")
BULK_DROPS_OPTIONS = Change(
    "0.84",
    "A bug: ``flux bulksubmit``, ``--cc`` and ``--bcc`` ignore ``--add-file`` and ``--rlimit``",
    site="``--add-file`` and ``--rlimit`` work with ``flux bulksubmit``, ``--cc`` and ``--bcc``.",
)
LISTED_DURATION = Change("0.84", "A running job is listed with its updated duration")
LARGE_IDS = Change("0.84", "The decoder of idsets rejects huge ids instead of aborting")
FIFO_SCHEDULER = Change("0.84", "The module ``sched-fifo``")
FAKE_NODES = Change("0.86", "Fake nodes, as with ``cluster=``", installed="The test needs the embedded broker")
STATE_TIMES = Change(
    "0.87",
    "Timestamps of the PRIORITY and SCHED states in reports",
    installed="A pending job is shown in state DEPEND",
)
NO_ABBREVIATIONS = Change(
    "0.87",
    "The Python commands reject abbreviated options",
    site="Options can be abbreviated, as in ``flux batch --time=30``.",
)
BUNDLES_NEED_VALUES = Change(
    "0.87",
    "A bug: in the submission commands, a bundle of short options cannot take its value from the next word",
    site="``flux alloc -xN 2`` works, like ``-xN2``.",
)
BUFFERED_INPUT = Change(
    "0.87", "``flux job attach`` holds back input from a pipe", site="Piped input reaches a job line by line."
)
EXEC_ATTACH = Change("0.88", "``flux exec --attach``", installed="The option is rejected")
SAME_ANSWERS = Change(
    "0.88",
    "Jobs are refused at the same stage, and placed on the same cores, as by embedded brokers",
    installed="``--flux-verify`` reports such differences as not checked",
)
VIRTUAL_QUEUES = Change(
    "0.89",
    'Virtual queues (``queues.NAME.parent``), ``exec.method = "bgexec"``',
    installed="Use the embedded broker",
    site="Virtual queues (``queues.NAME.parent``) are rejected.",
)
NO_LOCAL_PROPERTIES = Change("0.89", "The R of a job omits properties that start with ``+``")
QUEUE_NODES_COUNT_SCHEDULED = Change(
    "0.89",
    "flux-accounting's ``max_nodes_per_assoc`` counts jobs in the state SCHED",
    site="``max_nodes_per_assoc`` counts only running jobs.",
)
QUEUE_TOTAL_COLUMNS = Change("0.89", "``flux account list-queues`` has the columns ``max_nodes`` and ``max_cores``")
FOLLOWED_EVENTLOGS_END = Change(
    "0.89",
    "``flux job eventlog --follow`` ends normally on any eventlog",
    site="``flux job eventlog --follow -p exec`` exits with 1.",
)
PMI_VERSION_CHECK = Change(
    "0.89",
    "PMI refuses a client that needs a newer version",
    site="A PMI client that asks for a newer version gets 1.1 instead of an error.",
)
TIME_LIMIT_SIGNAL = Change(
    "0.90",
    "``--signal=SIG@0`` and ``exec.timelimit_signal`` replace SIGALRM",
    site="Every job gets SIGALRM at its time limit, even with ``--signal=SIG@0``.",
)
CONSTRAINED_GPUS = Change(
    "0.90",
    "GPUs are numbered from 0 under ``exec.sdexec-constrain-resources``",
    site="``exec.sdexec-constrain-resources`` does not renumber the GPUs of a job.",
)
SDEXEC_NEEDS_SERVICE = Change(
    "0.90",
    "Constraints and properties of sdexec need ``exec.service``",
    site="``exec.sdexec-properties`` and ``exec.sdexec-constrain-resources`` do not need ``exec.service``.",
)
JOBS_END_WITH_EXECUTION = Change(
    "0.90",
    "Removing ``job-exec`` fails the running jobs",
    site="If ``job-exec`` is removed, running jobs fail only when it is loaded again.",
)
BOUNDED_MEMOS = Change(
    "0.90", "Memos and updates of jobs have limits", site="Memos and updates of jobs may have any size and depth."
)
RUNNING_JOBS_COUNT_AS_SCHEDULED = Change(
    "0.90",
    "flux-accounting's ``max_sched_nodes_per_assoc`` and ``max_sched_cores_per_assoc`` count running jobs",
    site="``max_sched_nodes_per_assoc`` and ``max_sched_cores_per_assoc`` count only jobs in the state SCHED.",
)
HELD_JOBS_BY_PRIORITY = Change(
    "0.90",
    "flux-accounting releases held jobs by priority",
    site="Jobs that wait for a bank's limits are released in the order of submission.",
)
USER_QUOTAS = Change("0.90", "flux-accounting enforces quotas", site="``[accounting.quotas.user]`` has no effect.")
HELD_JOBS_FOLLOW_UPDATES = Change(
    "0.90",
    "flux-accounting applies the limits of a held job's new queue or bank",
    site="A held job keeps waiting for the limits of its queue or bank after ``flux update`` has changed them.",
)
PROCESS_FLAGS = Change(
    "0.90",
    "``rexec.list`` reports ``bg``, ``waitable`` and ``attached``",
    site="``flux sproc ps`` lacks ``{flags}``, ``{statex}`` and ``{attached}``.",
)
INSTANCE_NAME = Change(
    "0.90",
    "``jobid-path`` begins with the instance's name (``--test-instance-name``)",
    installed="The option has no effect, and a warning says so",
    site="``jobid-path`` and ``FLUX_JOB_ID_PATH`` have only job ids, and ``flux start`` lacks "
    "``--test-instance-name``.",
)
CONSTRAINED_RESOURCES = Change(
    "0.90", "The attribute ``constrained-resources``", site="There is no attribute ``constrained-resources``."
)
QUEUE_HOSTS = Change(
    "0.91",
    "``queues.NAME.hosts``",
    installed="The key works only with ``cluster=``",
    site="``queues.NAME.hosts`` is rejected.",
)
REPEATED_DEPENDENCIES = Change(
    "0.91",
    "A dependency may be repeated, unless it is the last one that the job waits for",
    site="A job that names the same ``after*`` dependency twice cannot run.",
)
ONE_QUEUE_NODE_LIMIT = Change(
    "0.91",
    "flux-accounting's ``max_sched_nodes_per_assoc`` replaces ``max_nodes_per_assoc``",
    site="``max_nodes_per_assoc`` is enforced, and a job above ``max_sched_nodes_per_assoc`` waits forever.",
)
BANKS_HOLD_NO_JOB = Change(
    "0.91", "flux-accounting's lowest priority is 1", site="A bank may give a job the priority 0, which holds it."
)
BASIC_DATES = Change(
    "0.91", "Eight digits are a date", site="``--since=20300131`` is a timestamp, and ``--begin-time`` rejects it."
)
PMI_GROUPS = Change(
    "0.91",
    "PMI 1.2, with group barriers",
    site="Jobs get PMI 1.1, without group barriers and ``-o pmi-simple.version``.",
)
RESOURCE_COUNTS = Change("0.91", "``flux.resourcecount``")
GPU_ENV = Change(
    "0.92",
    "``ROCR_VISIBLE_DEVICES`` for AMD GPUs, and the shell option ``gpu-env``",
    site="Tasks always get ``CUDA_VISIBLE_DEVICES``, and ``-o gpu-env`` has no effect.",
)
SAFE_TMPDIR = Change(
    "0.92",
    "``FLUX_JOB_TMPDIR`` has a random suffix, and a job does not get an unsafe ``TMPDIR``",
    site="``FLUX_JOB_TMPDIR`` has no random suffix, and a job keeps a ``TMPDIR`` that others can modify.",
)
SAFE_FILE_PATHS = Change("0.92", "The files of archives and jobspecs cannot leave their target directory")
FEWER_QUEUE_COLUMNS = Change(
    "0.92",
    "``flux account list-queues`` omits the columns that have no effect",
    site="``flux account list-queues`` has ``max_nodes_per_assoc`` and the limits per job.",
)
FLUXION_UNBLOCKS_ALL_QUEUES = Change(
    "0.92",
    "Fluxion reconsiders the blocked jobs of all queues when a job frees resources",
    site="If Fluxion backfills, a job may stay pending although a job of another queue has freed its nodes.",
)
UNORDERED_IDSETS = Change(
    "0.92",
    "Idsets may be unordered, but have no empty element",
    site="The idset ``1,0`` is rejected, and ``0,1,`` is accepted.",
)
DEBUG_COMMAND = Change("0.92", "``flux debug``", site="``flux debug`` does not exist.")
CHECKED_SHELL_SERVICE = Change("0.92", "``job-info`` checks the service that ``shell.init`` names")
INFINITE_HOURS = Change(
    "0.92", "The conversion ``!H`` handles infinity", site="``{limits.timelimit!H}`` fails without a limit."
)
TEST_TMPDIR = Change("0.92", "``flux start --test-tmpdir``", site="``flux start`` lacks ``--test-tmpdir``.")
SSH_CHARACTERS = Change(
    "0.92", "An ``ssh://`` URI may have only plain characters", site="An ``ssh://`` URI may end with a newline."
)

COMMAND_LINE = {
    spelling: Change(since, f"``{spelling}``")
    for spelling, since in {
        "--dependency=afterexcept": "0.71",
        "--add-brokers": "0.75",
        "--dependency=singleton": "0.75",
        "--width": "0.79",
        "--list-plugins": "0.84",
        "--dependency=afterstart": "0.85",
        "--resources-json": "0.85",
        "--resources-shape": "0.85",
        "--broker-opt": "0.87",
        "--dry": "0.87",
        "--require": "0.87",
        "{t_priority}": "0.87",
        "{t_sched}": "0.87",
    }.items()
}
"""The new options, dependency schemes and format fields of the submission commands and `flux jobs`.

None has been removed. ``tests/embedded/commands/test_site_options.py`` compares them with flux-core's tags.
"""
