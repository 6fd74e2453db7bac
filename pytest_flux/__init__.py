"""Flux instances for pytest: the `flux start` launcher, a pytest plugin and an embedded broker.

The errors that tests most often see have this module in ``__module__``, although they are defined elsewhere: pytest
prints that name before the text of an error, and has little room.
"""

import sys

if "pytest" in sys.modules:
    from importlib.machinery import PathFinder

    # pytest's import hook takes three times as long as a plain import. Bypass it until our own finder is installed.
    sys.meta_path.insert(0, PathFinder)
    try:
        from pytest_flux.system import unpatched  # noqa: F401 - saves the standard library before tests patch it
    finally:
        sys.meta_path.remove(PathFinder)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux._version import __version__ as __version__
    from pytest_flux.client.aio import AsyncFlux
    from pytest_flux.client.connection import Connection, Rpc
    from pytest_flux.client.handle import Flux
    from pytest_flux.client.job_follow import JobFailed, JobOutput, JobResult
    from pytest_flux.client.jobs import Jobs
    from pytest_flux.client.kvs import Kvs
    from pytest_flux.faults import bad_day, bad_days
    from pytest_flux.instance.async_instance import AsyncFluxInstance, AsyncJob
    from pytest_flux.instance.brokers import BrokerHandle
    from pytest_flux.instance.errors import BindingsError, InstanceError, ProgramFailed, ProgramTimeout
    from pytest_flux.instance.events import Events
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.history.details import Dependency
    from pytest_flux.instance.history.summary import Summary
    from pytest_flux.instance.job import Job, JobList, JobLookupError, JobTimeout
    from pytest_flux.instance.other_users.users import OtherUsers
    from pytest_flux.instance.programs.program import Call, Program
    from pytest_flux.instance.settings import Settings, SettingsError
    from pytest_flux.instance.standalone import start
    from pytest_flux.instance.submission import SubmitKeywords
    from pytest_flux.plugin.fixture_setup import FluxInstanceFactory
    from pytest_flux.plugin.fixtures import define as flux_instance
    from pytest_flux.plugin.fixtures import mark
    from pytest_flux.postmortem.dump import Dump, DumpJob, DumpKvs, open_dump
    from pytest_flux.protocol.errors import FluxError, ProtocolError
    from pytest_flux.simtime.clock import ClockError, InstanceClock
    from pytest_flux.traces.api import replay
    from pytest_flux.traces.job import ReplayedJob, TraceJob
    from pytest_flux.traces.result import Replay

__all__ = [
    "AsyncFlux",
    "AsyncFluxInstance",
    "AsyncJob",
    "BindingsError",
    "BrokerHandle",
    "Call",
    "ClockError",
    "Connection",
    "Dependency",
    "Dump",
    "DumpJob",
    "DumpKvs",
    "Events",
    "Flux",
    "FluxError",
    "FluxInstance",
    "FluxInstanceFactory",
    "InstanceClock",
    "InstanceError",
    "Job",
    "JobFailed",
    "JobList",
    "JobLookupError",
    "JobOutput",
    "JobResult",
    "JobTimeout",
    "Jobs",
    "Kvs",
    "OtherUsers",
    "Program",
    "ProgramFailed",
    "ProgramTimeout",
    "ProtocolError",
    "Replay",
    "ReplayedJob",
    "Rpc",
    "Settings",
    "SettingsError",
    "SubmitKeywords",
    "Summary",
    "TraceJob",
    "bad_day",
    "bad_days",
    "flux_instance",
    "mark",
    "open_dump",
    "replay",
    "start",
]

# The module of each public name. Modules are imported on first use: `flux-start` imports this package, and must start
# fast.
_PLACES = {
    "AsyncFlux": ("pytest_flux.client.aio", "AsyncFlux"),
    "AsyncFluxInstance": ("pytest_flux.instance.async_instance", "AsyncFluxInstance"),
    "AsyncJob": ("pytest_flux.instance.async_instance", "AsyncJob"),
    "BindingsError": ("pytest_flux.instance.errors", "BindingsError"),
    "BrokerHandle": ("pytest_flux.instance.brokers", "BrokerHandle"),
    "Call": ("pytest_flux.instance.programs.program", "Call"),
    "ClockError": ("pytest_flux.simtime.clock", "ClockError"),
    "Connection": ("pytest_flux.client.connection", "Connection"),
    "Dependency": ("pytest_flux.instance.history.details", "Dependency"),
    "Dump": ("pytest_flux.postmortem.dump", "Dump"),
    "DumpJob": ("pytest_flux.postmortem.dump", "DumpJob"),
    "DumpKvs": ("pytest_flux.postmortem.dump", "DumpKvs"),
    "Events": ("pytest_flux.instance.events", "Events"),
    "Flux": ("pytest_flux.client.handle", "Flux"),
    "FluxError": ("pytest_flux.protocol.errors", "FluxError"),
    "FluxInstance": ("pytest_flux.instance.flux_instance", "FluxInstance"),
    "FluxInstanceFactory": ("pytest_flux.plugin.fixture_setup", "FluxInstanceFactory"),
    "InstanceClock": ("pytest_flux.simtime.clock", "InstanceClock"),
    "InstanceError": ("pytest_flux.instance.errors", "InstanceError"),
    "Job": ("pytest_flux.instance.job", "Job"),
    "JobFailed": ("pytest_flux.client.job_follow", "JobFailed"),
    "JobList": ("pytest_flux.instance.job", "JobList"),
    "JobLookupError": ("pytest_flux.instance.job", "JobLookupError"),
    "JobOutput": ("pytest_flux.client.job_follow", "JobOutput"),
    "JobResult": ("pytest_flux.client.job_follow", "JobResult"),
    "JobTimeout": ("pytest_flux.instance.job", "JobTimeout"),
    "Jobs": ("pytest_flux.client.jobs", "Jobs"),
    "Kvs": ("pytest_flux.client.kvs", "Kvs"),
    "OtherUsers": ("pytest_flux.instance.other_users.users", "OtherUsers"),
    "Program": ("pytest_flux.instance.programs.program", "Program"),
    "ProgramFailed": ("pytest_flux.instance.errors", "ProgramFailed"),
    "ProgramTimeout": ("pytest_flux.instance.errors", "ProgramTimeout"),
    "ProtocolError": ("pytest_flux.protocol.errors", "ProtocolError"),
    "Replay": ("pytest_flux.traces.result", "Replay"),
    "ReplayedJob": ("pytest_flux.traces.job", "ReplayedJob"),
    "Rpc": ("pytest_flux.client.connection", "Rpc"),
    "Settings": ("pytest_flux.instance.settings", "Settings"),
    "SettingsError": ("pytest_flux.instance.settings", "SettingsError"),
    "SubmitKeywords": ("pytest_flux.instance.submission", "SubmitKeywords"),
    "Summary": ("pytest_flux.instance.history.summary", "Summary"),
    "TraceJob": ("pytest_flux.traces.job", "TraceJob"),
    "__version__": ("pytest_flux._version", "__version__"),
    "bad_day": ("pytest_flux.faults", "bad_day"),
    "bad_days": ("pytest_flux.faults", "bad_days"),
    "flux_instance": ("pytest_flux.plugin.fixtures", "define"),
    "mark": ("pytest_flux.plugin.fixtures", "mark"),
    "open_dump": ("pytest_flux.postmortem.dump", "open_dump"),
    "replay": ("pytest_flux.traces.api", "replay"),
    "start": ("pytest_flux.instance.standalone", "start"),
}

_OTHER_NAMES = {
    "'start'": "run launch instance cluster connect broker",
    "'JobFailed'": "JobError JobException JobFailure",
    "'flux_instance'": "fixture factory define",
}
"""For some public names, wrong names that people may try instead."""

if not TYPE_CHECKING:
    # Hide the function from type checkers: otherwise they would accept any name.
    def __getattr__(name: str) -> object:
        if name not in _PLACES:
            hint = ""
            from pytest_flux.system.unpatched import os

            # `from pytest_flux import SUBMODULE` looks here first, and must not pay for importing the hints.
            path = os.path.join(__path__[0], name)
            if not name.startswith("_") and not os.path.isdir(path) and not os.path.isfile(f"{path}.py"):
                from pytest_flux.client.hints import nearest

                hint = f": {nearest(name, __all__, _OTHER_NAMES)}"
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}{hint}")
        from importlib import import_module

        module, attribute = _PLACES[name]
        return getattr(import_module(module), attribute)


def __dir__() -> list[str]:
    return sorted([*__all__, "__version__"])
