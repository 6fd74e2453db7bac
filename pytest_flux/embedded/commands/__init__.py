"""The commands of `flux`, and a table of the modules that contain them.

To add a command, add a :class:`~pytest_flux.embedded.commands.command.Command` to the tuple ``COMMANDS`` of a module
in a subpackage, and a line to ``TABLE``; CONTRIBUTING.rst describes the steps. Commands that are Python programs in
Flux use :class:`~pytest_flux.embedded.commands.arguments.ArgumentCommand`. `flux` imports a module only when one of
its commands runs.

Subcommands of `flux job` are listed in ``jobs/job.py`` instead. Other subcommands are in the attribute
``subcommands`` of their command.
"""

from __future__ import annotations

from collections.abc import Iterable

from pytest_flux.protocol.options import Option

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Command

OPTIONS = (
    Option("verbose", "v", usage="Show the command's environment and how it is located"),
    Option("version", "V", usage="Show versions of commands and broker"),
    Option("parent", "p", usage="Use the parent instance; may be repeated"),
    Option("root", "r", usage="Use the outermost instance"),
)
"""The options of `flux` itself, before the command."""

INSTANCE = "inspect the instance"
CONTROL = "run jobs and manage the instance"
OTHER = "other commands"
"""The sections of ``flux help``, in this order."""


class Entry:
    """One command: its name, its module in this package, its line in the help text, and the section of that line.

    ``flux help`` does not list a command without a section, such as one that only explains why it is missing.
    """

    def __init__(self, name: str, module: str, summary: str, section: str = "") -> None:
        self.name = name
        self.module = module
        self.summary = summary
        self.section = section

    def load(self) -> Command:
        """Import the command from its module."""
        commands: tuple[Command, ...] = __import__(f"{__name__}.{self.module}", fromlist=["COMMANDS"]).COMMANDS
        return next(command for command in commands if command.name == self.name)


TABLE = (
    Entry("getattr", "broker.attr", "print a broker attribute", INSTANCE),
    Entry("lsattr", "broker.attr", "list broker attributes", INSTANCE),
    Entry("uptime", "lifecycle.start_stop", "show how long the instance has been running", INSTANCE),
    Entry("overlay", "broker.overlay", "show the overlay network and its health", INSTANCE),
    Entry("dmesg", "broker.log", "print or clear the broker's log", INSTANCE),
    Entry("clock", "broker.clock", "(pytest-flux) show or advance the virtual clock", INSTANCE),
    Entry("ping", "broker.ping", "measure the round-trip time to a broker or service", INSTANCE),
    Entry("module", "broker.module", "list the broker's modules", INSTANCE),
    Entry("modprobe", "broker.module", "load and remove modules with their dependencies", CONTROL),
    Entry("config", "broker.config", "print the broker's configuration", INSTANCE),
    Entry("setattr", "broker.attr", "set a broker attribute", CONTROL),
    Entry("run", "submit.submit", "run a job and show its output", CONTROL),
    Entry("submit", "submit.submit", "submit a job", CONTROL),
    Entry("replay", "jobs.replay", "(pytest-flux) replay a job trace", CONTROL),
    Entry("bulksubmit", "submit.submit", "submit a job for each input", CONTROL),
    Entry("jobs", "jobs.jobs", "list jobs", INSTANCE),
    Entry("resource", "resource.resource", "show resources; drain and undrain nodes", INSTANCE),
    Entry("R", "resource.resource_sets", "create, combine and print resource sets", INSTANCE),
    Entry("hostlist", "resource.hostlist", "combine hostlists", INSTANCE),
    Entry("queue", "resource.queue", "show queues; stop, start, enable and disable them", INSTANCE),
    Entry("account", "jobs.account", "show your banks and their limits", INSTANCE),
    Entry("watch", "submit.watch", "print the output of jobs, and wait for them", INSTANCE),
    Entry("uri", "programs.proxy", "print the URI of an instance", INSTANCE),
    Entry("pstree", "jobs.pstree", "show jobs as a tree", INSTANCE),
    Entry("jobtap", "jobs.jobtap", "list jobtap plugins", INSTANCE),
    Entry("housekeeping", "jobs.housekeeping", "list or kill housekeeping tasks", INSTANCE),
    Entry("top", "jobs.top", "show the instance and its running jobs on a terminal", INSTANCE),
    Entry("startlog", "lifecycle.start_stop", "list when the instance was started and shut down", INSTANCE),
    Entry("pgrep", "jobs.jobs", "find jobs by name", INSTANCE),
    Entry("pkill", "jobs.jobs", "cancel jobs by name", CONTROL),
    Entry("cancel", "jobs.change", "cancel jobs", CONTROL),
    Entry("update", "jobs.change", "update the attributes of a job", CONTROL),
    Entry("job", "jobs.job", "attach to jobs, wait for them, control them", CONTROL),
    Entry("batch", "submit.nested", "submit a script to run in a new instance", CONTROL),
    Entry("alloc", "submit.nested", "start an instance as a job", CONTROL),
    Entry("post-job-event", "jobs.jobtap", "post an event to a job", CONTROL),
    Entry("proxy", "programs.proxy", "run a command in the environment of an instance", CONTROL),
    Entry("exec", "programs.exec", "run a program on each broker's node", CONTROL),
    Entry("multi-prog", "submit.multi_prog", "run a different program for each task of a job", CONTROL),
    Entry("cron", "programs.cron", "run commands at intervals, at given times or on events", CONTROL),
    Entry("sproc", "programs.exec", "list, kill or wait for background processes", CONTROL),
    Entry("event", "broker.event", "publish or subscribe to events", CONTROL),
    Entry("kvs", "kvs.kvs", "read, write and watch keys in the KVS", CONTROL),
    Entry("content", "content.content", "load and store blobs", CONTROL),
    Entry("archive", "content.archive", "archive files in the KVS, and extract them", CONTROL),
    Entry("dump", "content.dump", "write the key-value store to an archive", CONTROL),
    Entry("restore", "content.dump", "restore the key-value store from an archive", CONTROL),
    Entry("fsck", "content.fsck", "check and repair the content store", CONTROL),
    Entry("gc", "content.gc", "remove unreferenced blobs", CONTROL),
    Entry("logger", "broker.log", "write to the broker's log", CONTROL),
    Entry("admin", "lifecycle.admin", "register commands to run at shutdown", CONTROL),
    Entry("shutdown", "lifecycle.start_stop", "stop the instance", CONTROL),
    Entry("start", "lifecycle.start_stop", "start an instance", OTHER),
    Entry("broker", "lifecycle.start_stop", "run a broker (normally started by flux start)", OTHER),
    Entry("relay", "programs.proxy", "relay an ssh connection to a broker", OTHER),
    Entry("pmi", "programs.pmi", "test the process management interface", OTHER),
    Entry("job-validator", "programs.ingest", "try plugins that check submitted jobs", OTHER),
    Entry("job-frobnicator", "programs.ingest", "try plugins that modify submitted jobs", OTHER),
    Entry("python", "programs.env", "run Python in the flux command environment", OTHER),
    Entry("lptest", "utilities", "print a ripple pattern, for testing standard I/O", OTHER),
    Entry("debug", "debug.alloc_check", "check that allocations are consistent", OTHER),
    Entry("keygen", "utilities", "generate a certificate (requires flux-core)"),
    Entry("filemap", "content.archive", "deprecated: use archive"),
    Entry("env", "programs.env", "print the flux environment, or run a command in it", OTHER),
    Entry("version", "utilities", "print versions", OTHER),
    Entry("help", "help", "show this help, or help for a command", OTHER),
)

# Commands of flux-core that are missing here, except those that only flux-core's own programs call.
LACKING = frozenset(("cgroup fortune heaptrace terminus").split())


def find_entry(name: str, table: Iterable[Entry] = TABLE) -> Entry | None:
    """Return the entry of the command ``name``; None if ``table`` does not contain the command."""
    return next((entry for entry in table if entry.name == name), None)
