"""Everything that depends on the release of an installed flux-core.

The table in ``docs/platforms.rst`` is generated from this module. Code names a feature, never a release. Differences
that a client can see in a broker's answers, and hide from the user, are handled in ``client/releases.py``.
"""

from __future__ import annotations

from typing import NamedTuple

from pytest_flux.protocol.release import Release, parse_release


class Feature(NamedTuple):
    """``since`` is the first release that has it. ``title`` and ``otherwise`` are for the manual."""

    since: str
    title: str
    otherwise: str

    def is_in(self, release: Release) -> bool:
        """Whether a release has this feature."""
        return release >= parse_release(self.since)


JOURNAL = Feature(
    "0.61",
    "``flux_instance.jobs``, ``Job.jobs``, ``wait_all()``, ``cancel_all()`` and faults that target jobs",
    "The test needs the embedded broker",
)
SUPPORT = Feature("0.63", "Support by pytest-flux", "Tests still run, with the finding ``unsupported-flux``")
HOST_NAMES = Feature(
    "0.68",
    "``--test-hosts`` sets the attribute ``hostlist``",
    "Also pass ``-Shostlist``; the setting ``hosts=`` does that for you",
)
STDIN_CREDITS = Feature("0.68", "Flow control for the input of ``flux exec``", "Large input may overflow a buffer")
VERIFY = Feature("0.69", "``--flux-verify``", "No request is checked")
MODPROBE = Feature(
    "0.77", "``flux modprobe``", "A startup script loads the broker modules that ``personality=`` selects"
)
NEW_CHECKPOINTS = Feature("0.77", "Starting from a statedir of 0.77 or newer", "Needs the embedded broker, or a dump")
TEMPORARY_STATEDIR = Feature(
    "0.78", "Starting empty in a reused run directory", "Earlier jobs and keys return, and a warning says so"
)
# 0.77 and 0.78 have `flux modprobe`, but their rc1 does not use it by default.
RECOVERY_WITHOUT_EXECUTION = Feature(
    "0.79", "Recovery without ``job-exec`` and ``cron``", "Cron entries may run, and a warning says so"
)
REMOVING_ATTRIBUTES = Feature(
    "0.80",
    "Removing an attribute that a test has added",
    "The instance cannot be reused, so the next test gets a new one",
)
NON_ASCII_DUMPS = Feature("0.80", "Restoring a dump with non-ASCII keys", "``flux restore`` fails")
PYPI_BINDINGS = Feature(
    "0.82", "``import flux`` from PyPI's ``flux-python``", "Use the bindings of the installed Flux"
)
SLURM_LIMIT = Feature("0.83", "Inheriting the time limit of a Slurm job", "The instance has no time limit")
NODE_NAMES = Feature("0.83", "``hosts=`` names the nodes", "The resource set has the name of your machine")
CONF = Feature(
    "0.84",
    "``conf=`` and ``--conf``",
    "The values are passed to Flux in a file. Combining them with other configuration files or with "
    "recovery needs the embedded broker",
)
RECOVERY_WITHOUT_SCRIPTS = Feature(
    CONF.since,
    "Recovery without the site's ``[job-manager]`` table",
    "The scripts in that table may run, and a warning says so",
)
# Older brokers cannot add --conf to a directory of files.
GENERATED_TABLE = Feature(
    CONF.since,
    "A generated ``[bootstrap]`` table for ``--test-start-mode=leader``",
    "Rank 0 waits for all ranks, unless you pass your own table",
)
PYTHON_MODULES = Feature("0.84", "Broker modules in Python", "Use the embedded broker")
SIMPLE_GPUS = Feature("0.84", "GPUs with sched-simple", "Such jobs are denied; ``--flux-verify`` does not check GPUs")
FAKE_NODES = Feature("0.86", "Fake nodes, as with ``cluster=``", "The test needs the embedded broker")
STATE_TIMES = Feature(
    "0.87", "Timestamps of the PRIORITY and SCHED states in reports", "A pending job is shown in state DEPEND"
)
EXEC_ATTACH = Feature("0.88", "``flux exec --attach``", "The option is rejected")
VIRTUAL_QUEUES = Feature(
    "0.89", 'Virtual queues (``queues.NAME.parent``), ``exec.method = "bgexec"``', "Use the embedded broker"
)
