"""The features that users combine, and the combinations that are refused.

A *row* has one value of each axis. To add a feature, add a value or an axis here. ``rows.py`` generates the rows.
"""

MACHINES = ("no-flux", "flux-command", "flux-bindings")
"""No Flux; its `flux` on PATH; and its C bindings importable too, as in a conda or Spack environment."""

SETTINGS = {
    "size": {"one": {}, "two": {"size": 2}},
    "launch": {
        "usual": {},
        "options": {"exit_mode": "leader", "broker_opts": "-Slog-level=7", "watch_scripts": False},
        "clique": {"pmi_clique": "per-broker"},
    },
    "broker": {"auto": {}, "embedded": {"broker": "embedded"}},
    "role": {"owner": {}, "guest": {"role": "guest"}},
    "clock": {
        "realtime": {},
        "manual": {"clock": "manual"},
        "autoclock": {"clock": "auto"},
        "follow": {"clock": "manual"},
        "stretch": {"clock": "manual"},
    },
    "pedantic": {"lenient": {}, "pedantic": {"pedantic": True}},
    "sandbox": {"unconfined": {}, "sandbox": {"sandbox": "/p/scratch"}, "copied": {"sandbox_copy": "{here}/work"}},
    "nodes": {
        "local": {},
        "job": {"personality": "job"},
        "system": {"personality": "system"},
        "site": {"cluster": "site.toml"},
        "prolog": {"cluster": ("site.toml", "prolog.toml")},
        "delays": {"cluster": ("site.toml", "delays.toml")},
    },
    "counts": {"discovered": {}, "counted": {"cores": 3, "gpus": 1}},
    "scheduler": {"anysched": {}, "simple": {"scheduler": "simple"}, "fluxion": {"scheduler": "fluxion"}},
    "path": {
        "nopath": {},
        "rundir": {"rundir": "{here}/run"},
        "statedir": {"attrs": {"statedir": "{here}/state"}},
        "saved": {"statedir": "{here}/saved"},
        "dump": {"attrs": {"content.dump": "{here}/dump.tar"}},
    },
    # The functions of scenarios.py.
    "scenario": {
        "retry": {},
        "stand_in": {},
        "leftovers": {},
        "recovery": {"recovery": "{here}/earlier.tar"},
        "outage": {"broker": "embedded"},
        "allocation": {},
        "failure": {},
        "task_limit": {},
    },
}
"""The settings of the instance, by axis and value. ``{here}`` is the directory of the row."""

EXEMPT = {
    "conf": "the sites are passed to brokers as conf",
    "hosts": "the personality `system` sets host names",
    "start_mode": "the test itself must start the other brokers",
    "exit_timeout": "applies only after a broker has died",
    "wrap": "its effect is that of the user's program",
    "allow_damaged": "applies only to damaged state, and only before the start",
    "timeout": "every row sets it",
    "restore": "scenarios expect a clean instance; tests/plugin/instances/lifetimes covers it",
    "fresh": "--flux-bad-days sets it",
    "findings": "only markers accept it, and it changes no instance",
    "stall_timeout": "every row sets it",
}
"""The keywords of the marker that are on no axis, with the reason."""

RUNS = {
    "plain": [],
    "prestart": ["--flux-prestart=1"],
    # One worker, because the two tests must run one after the other.
    "xdist": ["-n1", "--flux-rundir=/tmp"],
    "verify": ["--flux-verify"],
    # A slow broker changes no scenario's result.
    "bad_days": ["--flux-bad-days=1", "--flux-faults=slow"],
    "preimport": ["--flux-bindings", "--flux-preset=recommended"],
    "coverage": ["-p", "pytest_cov", "--cov=.", "--cov-report="],
    "timeout": ["-p", "timeout", "--timeout=100"],
}
"""The arguments of pytest."""

ENVIRONS = {"outside": ["--flux-environ=no"], "entered": [], "enclosed": ["--flux-environ=session"]}

ISOLATIONS = {"exposed": ["-oflux_isolate=false"], "isolated": []}

AXES = {
    # The classes of clients.py.
    "client": ["fixture", "command", "batch", "login", "bindings", "child", "executor"],
    "run": list(RUNS),
    # The fixtures of suite.py.
    "fixture": ["marker", "custom", "factory", "call", "session", "module_factory"],
    **{axis: list(values) for axis, values in SETTINGS.items()},
    "environ": list(ENVIRONS),
    "isolation": list(ISOLATIONS),
}

BYSTANDERS = ("fork", "spawn", "forkserver", "server", "on_demand", "instance", "enclosing", "cluster", "neighbour")
"""The axis ``bystander``: the functions of bystanders.py. They are costly, so most default rows have ``nobody``."""

FAILURES = {
    # Only rows with a bystander have this scenario.
    "stall": "seems stuck",
    "failure": "AssertionError: the job has failed",
    "task_limit": "a limit of pytest-flux",
}
"""The scenarios that must fail, with a part of the report. All others must pass."""


def has(row, **values):
    """Whether a row, which may be incomplete, has one of the space-separated values on each of these axes."""
    return all(row.get(axis) in wanted.split() for axis, wanted in values.items())


def is_meaningful(row):
    # These settings are mutually exclusive.
    if has(row, nodes="system", launch="clique") or has(row, path="saved", scenario="recovery"):
        return False
    if has(row, scenario="leftovers", bystander="on_demand"):
        # The program would be kept, and so would its lock.
        return False
    if has(row, bystander="cluster", isolation="exposed"):
        # Guests would be refused.
        return False
    if has(row, scenario="allocation", run="bad_days", bystander="neighbour"):
        # The neighbor's processes hold the clock, so each slow response to the nested broker takes real time.
        return False
    if has(row, scenario="outage", client="executor"):
        # An executor does not reconnect.
        return False
    # Only a site has enough cores to exceed the limit on tasks.
    return not has(row, scenario="task_limit", nodes="local job system") and not has(
        row, scenario="task_limit", counts="counted"
    )


UNSUPPORTED = {
    "--flux-verify": lambda row: has(row, run="verify", machine="no-flux"),
    "each bad day needs a new instance": lambda row: has(row, environ="enclosed", run="bad_days"),
    "that personality needs its own rundir": lambda row: has(row, nodes="system", path="rundir"),
    "starts only rank 0": lambda row: has(row, nodes="system", scenario="recovery", size="two"),
    "the resources already come from": lambda row: (
        has(row, counts="counted") and (has(row, nodes="site prolog delays") or has(row, scenario="recovery"))
    ),
    "the sandbox protects this path": lambda row: has(row, sandbox="sandbox copied", path="dump"),
}
"""The rows in which no test may pass, by a part of the reason that the user must get."""


def refusal(row):
    """The reason with which a row must be refused; None if it must give the result of its scenario."""
    return next((reason for reason, applies in UNSUPPORTED.items() if applies(row)), None)
