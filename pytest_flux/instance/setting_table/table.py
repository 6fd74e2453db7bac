"""Every setting. ``row.py`` describes the columns. After a change, run ``python docs/reference.py``."""

from __future__ import annotations

from typing import get_args

from pytest_flux.instance.setting_table import kinds, path_kinds
from pytest_flux.instance.setting_table.kinds import Choice, Count, Flag, Seconds, Text
from pytest_flux.instance.setting_table.path_kinds import Path
from pytest_flux.instance.setting_table.row import Setting
from pytest_flux.protocol import literals
from pytest_flux.protocol.literals import DEFAULT_EXIT_TIMEOUT, MAX_TEST_CORES, MAX_TEST_GPUS

GROUPS = {
    "common": "common options",
    "brokers": "starting brokers",
    "environment": "the environment and programs of tests",
    "site": "testing tools and scripts for a site",
    "failures": "failures and reports",
    "reuse": "reusing and cleaning up instances",
    "faults": "fault injection",
    "workers": "running pytest-xdist workers as Flux jobs",
}
"""The titles of the sections of ``pytest --help``, in their order."""

SCOPES = get_args(literals.Scope)
WHICH_TESTS = Choice("no", "failed", "all", metavar="failed|all")

# The fields of Settings, and keywords of markers, fixtures and start(). Read one as ``settings.NAME``.
OF_INSTANCE = (
    Setting(
        "size",
        Count(minimum=1),
        1,
        "common",
        "default number of brokers per instance",
        doc="the number of brokers, at least 1",
    ),
    Setting(
        "broker",
        Text("auto|system|embedded|PATH"),
        "auto",
        "common",
        "broker to run; auto prefers an installed Flux",
        doc="``auto``, ``system``, ``embedded`` or the path of a broker",
        is_defining=False,
    ),
    Setting(
        "personality",
        Choice(*get_args(literals.Personality), metavar="NAME"),
        "full",
        "brokers",
        "services: full, job, minimal, kvs or system",
        doc="the services to run, as in Flux's test suite: ``full``; ``job``, with 2 fake cores per rank; ``kvs``; "
        "``minimal``, without rc scripts; ``system``, bootstrapped from a configuration file, with hosts named fake0 "
        "and so on",
    ),
    Setting(
        "rundir",
        Path(),
        None,
        doc="a directory for the sockets (default: a temporary one). A missing directory is created, and removed "
        "afterwards unless it has files of yours. Jobs and the KVS are not saved there",
        is_exclusive=True,
        is_defining=False,
    ),
    Setting(
        "recovery",
        path_kinds.PathOrFlag(),
        False,
        "common",
        "start instances from a dump archive or state directory",
        doc="a state directory or dump file to start from; True for the state of the system instance",
        relative_to="cwd, then source",
    ),
    Setting(
        "attrs",
        kinds.Table(),
        {},
        "brokers",
        "a broker attribute",
        doc="broker attributes by name. They are merged with ``--flux-attr``; None removes one",
        option_name="attr",
    ),
    Setting(
        "conf",
        kinds.Configuration(),
        {},
        "brokers",
        "a broker configuration value",
        doc="the broker's configuration, as nested mappings. It is merged with ``--flux-conf``; None removes a key",
    ),
    Setting("hosts", kinds.Hostlist(), None, doc="the host names of the brokers, as a hostlist (RFC 29)"),
    Setting(
        "start_mode",
        Choice(*get_args(literals.StartMode)),
        "all",
        "brokers",
        "brokers to start",
        doc="``all``, or ``leader`` to start only rank 0; ``brokers[rank].start()`` starts the others. "
        '``leader`` needs ``personality="system"``',
    ),
    Setting(
        "exit_timeout",
        Seconds(),
        DEFAULT_EXIT_TIMEOUT,
        "brokers",
        "how long brokers keep running after the first one exits",
        doc="seconds for which brokers keep running after the first one exits",
        is_defining=False,
    ),
    Setting(
        "wrap",
        kinds.Words("ARGS,..."),
        (),
        "brokers",
        "wrap brokers in a command",
        doc="a command to wrap brokers in, as a tuple of words or a comma-separated string. In a marker or a custom "
        "fixture, a list parametrizes the test, with one command for each element",
        is_defining=False,
    ),
    Setting(
        "timeout",
        Seconds(),
        60.0,
        "common",
        "timeout for startup, shutdown and other waits",
        doc="the timeout in seconds for startup and shutdown, and the default for other waits",
        is_defining=False,
    ),
    Setting(
        "clock",
        Choice(*get_args(literals.ClockMode)),
        None,
        doc="``manual`` or ``auto`` for virtual time, controlled by ``flux_instance.clock`` (embedded brokers only); "
        "None for the system clock",
    ),
    Setting(
        "cluster",
        path_kinds.Paths(),
        None,
        "site",
        "model a site, given its Flux configuration (TOML or JSON files or directories, separated by commas)",
        doc="a site's Flux configuration, which provides the nodes, queues and limits: a file, a directory, or a "
        "tuple of them. ``conf`` overrides single values",
        relative_to="source",
    ),
    Setting(
        "pedantic",
        Flag(),
        False,
        "site",
        "make embedded brokers reject the settings that they ignore, and expose flux-core's race conditions",
        is_defining=False,
    ),
    Setting(
        "scheduler",
        Choice(*get_args(literals.Scheduler), may_be_empty=True),
        None,
        "site",
        "the scheduler; embedded brokers imitate Fluxion",
        doc="``simple`` or ``fluxion``. None selects Fluxion if it is configured or, on real brokers, installed",
    ),
    Setting(
        "role",
        Choice(*get_args(literals.Role)),
        "owner",
        "site",
        "run the tested code as the owner, or as a guest",
        doc="``owner``, or ``guest`` to run the tested code as an ordinary user on a login node (embedded brokers "
        "only)",
    ),
    Setting(
        "statedir",
        path_kinds.Directory(),
        None,
        doc="a directory in which the instance saves its jobs and KVS, for ``recovery`` or a restart. It is created "
        "if missing, and never removed",
        is_exclusive=True,
    ),
    Setting(
        "exit_mode",
        Choice(*get_args(literals.ExitMode)),
        None,
        "brokers",
        "which broker's exit starts the exit timeout",
        doc="``any``, or ``leader`` if only the exit of rank 0 starts the ``exit_timeout``. None means ``any``, "
        "but ``leader`` with the personality ``system``",
        is_defining=False,
    ),
    Setting(
        "pmi_clique",
        kinds.Clique(),
        "single",
        "brokers",
        "which brokers appear to share a node",
        doc="which brokers appear to share a node: ``single`` (all), ``per-broker``, ``none`` (PMI does not say) or "
        "a task map (RFC 34)",
    ),
    Setting(
        "broker_opts",
        kinds.BrokerOptions("OPTS,..."),
        (),
        "brokers",
        "options for flux-broker, such as -v or -Sname=value",
        doc="options for ``flux-broker``, as a sequence or a comma-separated string. To parametrize a test, pass a "
        "list of tuples",
    ),
    Setting(
        "sandbox",
        path_kinds.Sandbox(),
        False,
        "site",
        "give jobs a read-only machine with these empty directories",
        doc="run jobs and the programs of ``run()`` on a read-only machine, on which the given directories are empty "
        "and writable: a path, a tuple of paths, or True for a sandbox without such directories (embedded brokers "
        "only; needs bubblewrap). Each test gets a new sandbox and instance, whatever the fixture's scope, unless "
        "``restore=False``. ``start()`` and ``day.instance()`` default to a sandbox of their own with the "
        "directories of the test, or in a wider fixture, of its class or module. ``--flux-keep`` keeps the files in "
        "``sandbox/root`` below the rundir, unless ``rundir`` is set. In a sandbox, ``run()`` returns 128 + N "
        "instead of -N for a program that signal N killed",
    ),
    Setting(
        "sandbox_copy",
        path_kinds.Directories(),
        (),
        "site",
        "give jobs a sandbox with writable copies of these directories",
        doc="a real directory, or a tuple of them, that jobs see with its content and may change, while the original "
        "stays unchanged. It implies a sandbox, even with ``sandbox=False``. The copy is made when the instance "
        "starts, and preserves modification times and permissions, but a read-only directory becomes writable if a "
        "setting names it or a directory below it. A subdirectory that is also in ``sandbox`` starts empty. For each "
        "directory, at most 512 MiB are copied and 50,000 entries examined",
        relative_to="source",
    ),
    Setting(
        "restore",
        Flag(),
        True,
        doc="whether an instance that several tests use is restored after each test. With False, the tests build on "
        "each other: the state stays for the scope of the fixture, and the instance is never replaced",
        is_defining=False,
    ),
    Setting(
        "watch_scripts",
        kinds.Switch(),
        True,
        "site",
        "record the failed commands of bash scripts in jobs, for check()",
        doc="record the failed commands of bash scripts in jobs, which ``check()`` reports. With False, "
        "scripts get neither an ERR trap nor ``set -E``",
        is_defining=False,
    ),
    Setting(
        "cores",
        Count(1, MAX_TEST_CORES),
        None,
        "common",
        "number of cores that each broker offers, whatever the machine has",
        doc=f"the number of cores that each broker offers, whatever the machine has; at most {MAX_TEST_CORES}. "
        "Tasks are not bound to them. Without ``gpus``, there are no GPUs",
    ),
    Setting(
        "gpus",
        Count(0, MAX_TEST_GPUS),
        None,
        "common",
        "number of GPUs that each broker offers, whatever the machine has",
        doc=f"the number of GPUs that each broker offers, whatever the machine has; at most {MAX_TEST_GPUS}. "
        "Tasks are not bound. Without ``cores``, the number of cores is unchanged",
    ),
    Setting(
        "allow_damaged",
        kinds.Switch(),
        False,
        "brokers",
        "open what is left of an empty or truncated dump or database",
        doc="open what is left of an empty or truncated dump or database, instead of raising ``InstanceError``",
        is_defining=False,
    ),
)

# Keywords of the marker that do not configure an instance. Read one with ``markers.value_for(item, NAME)``.
OF_TEST = (
    Setting("fresh", kinds.Truth(), False, doc="give the test a private instance, regardless of ``--flux-scope``"),
    Setting(
        "stall_timeout",
        kinds.TimeLimit(),
        0.0,
        "failures",
        "fail a test if no job is submitted or changes state for this long",
        doc="fail the test if no job is submitted or changes state for this much real time, or for up to ten "
        "times as long while virtual time approaches a job's next event or the machine is overloaded; None turns "
        "this off",
    ),
    Setting(
        "findings",
        kinds.Filters(),
        (),
        "failures",
        "how to treat the findings with CODE, or all notices: error, ignore or default",
        doc="a filter such as ``ignore:leaked-state``, or a list of filters, which does not parametrize the test. "
        "The filters of the ini file and the command line apply first, then those of the module, class and test",
    ),
)

# Options of the whole run. Read one with ``options.value_of(config, NAME)``.
OF_RUN = (
    Setting(
        "preset",
        Choice("recommended", "none"),
        "none",
        "common",
        "start from the settings that catch the most bugs; any setting that you give overrides them",
    ),
    Setting(
        "isolate",
        Flag(),
        True,
        "environment",
        "hide the enclosing and the system instance from the tests; by default, this is done for every suite that "
        "uses pytest-flux",
    ),
    Setting(
        "isolate_by",
        Choice("namespace", "variables"),
        "namespace",
        "environment",
        "hide a system instance with a user namespace, or only with environment variables",
    ),
    Setting(
        "rundir",
        Path("DIR"),
        "",
        "common",
        "give each instance a run directory of its own inside DIR",
        relative_to="source",
    ),
    Setting(
        "scope",
        Choice(*SCOPES, metavar="SCOPE"),
        "function",
        "common",
        f"scope of the flux_instance fixture: {', '.join(SCOPES)}",
    ),
    Setting(
        "keep", WHICH_TESTS, "no", "common", "keep the rundir, state and log of instances, and print their location"
    ),
    Setting("show_config", Flag(), False, "common", "show each setting and its source, and exit", has_ini=False),
    Setting(
        "embed_sites",
        Flag(),
        True,
        "brokers",
        "let broker=auto choose the embedded broker for all instances with fake nodes",
    ),
    Setting(
        "require",
        Choice("system", may_be_empty=True),
        "",
        "brokers",
        "fail if no real Flux is installed, or if no Flux test has used it",
    ),
    Setting(
        "environ",
        Choice("test", "session", "no", metavar="test|session|no"),
        "test",
        "environment",
        "set os.environ for the instance of each test, for one instance during the whole session, or not at all",
    ),
    Setting(
        "bindings",
        Flag(),
        False,
        "environment",
        "enable `import flux` without libflux, also before an instance starts",
    ),
    Setting(
        "keep_programs",
        Flag(),
        False,
        "environment",
        "do not end the programs that tests leave running outside their instances",
    ),
    Setting(
        "verify",
        kinds.OptionalText("URI", alone="system"),
        None,
        "site",
        "check the job requests of each test with the installed Flux; with URI, for the site at that URI",
        has_ini=False,
    ),
    Setting("report", Path("FILE"), "", "failures", "write an HTML report of the tests, instances, jobs and logs"),
    Setting("dump", WHICH_TESTS, "no", "failures", "dump the KVS of instances, and print how to open the dump"),
    Setting("dump_dir", Path("DIR"), "", "failures", "directory for dumps (default: pytest's cache directory)"),
    Setting("pmi_trace", Flag(), False, "failures", "include a PMI trace in failure reports"),
    Setting(
        "sweep",
        kinds.OptionalText("all", alone="leftovers"),
        None,
        "reuse",
        "clean up after earlier runs and exit; all also removes directories saved by --flux-keep",
        has_ini=False,
    ),
    Setting("strict", Flag(), False, "reuse", "report state leaked into a reused instance as an error"),
    Setting("shared", Flag(), False, "reuse", "share flux_instance between all pytest-xdist workers"),
    Setting("prestart", Count(), 0, "reuse", "start up to N instances in advance"),
    Setting("keep_alive", Flag(), False, "reuse", "keep instances running for reuse by the next run"),
    Setting(
        "max_instances",
        Count(),
        8,
        "reuse",
        "stop idle instances when N reused ones (of wide scope, shared or kept alive) are running; those in use are "
        "never stopped",
    ),
    Setting("uri", Text("URI"), "", "reuse", "use the existing instance at URI; tests can cancel your jobs there"),
    Setting(
        "attach",
        Flag(),
        False,
        "reuse",
        "use the instance that pytest is running in (FLUX_URI); tests can cancel your jobs there",
    ),
    Setting(
        "keep_jobs",
        Flag(),
        False,
        "reuse",
        "do not cancel the jobs that tests leave in the instance of --flux-uri or --flux-attach",
    ),
    Setting(
        "bad_days",
        Count(),
        0,
        "faults",
        "run each test with N random schedules of faults, and report the simplest one that fails",
    ),
    Setting(
        "faults",
        kinds.CommaSeparated("KIND,..."),
        "drain,stop_queue",
        "faults",
        "kinds of faults that --flux-bad-days injects",
    ),
    Setting("workers", Flag(), False, "workers", "run the workers of pytest-xdist (-n) as tasks of a Flux job"),
    Setting(
        "workers_args",
        kinds.ShellWords("ARGS"),
        "",
        "workers",
        "options of flux submit for --flux-workers, such as '-c 2 -q debug'",
    ),
)

KEYWORDS = {setting.name: setting for setting in (*OF_INSTANCE, *OF_TEST)}
"""The keywords of the marker."""

OPTIONS = {
    setting.name: setting
    for setting in sorted(
        (each for each in (*OF_INSTANCE, *OF_TEST, *OF_RUN) if each.group),
        key=lambda each: list(GROUPS).index(each.group),
    )
}
"""The settings that have an option, in the order of ``pytest --help``."""
