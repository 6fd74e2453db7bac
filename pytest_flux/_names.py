"""The public names of the package. Their modules are imported on first use, because `flux-start` must start fast.

The imports for type checkers are in ``__init__.pyi``. The errors that tests most often see have ``pytest_flux`` in
``__module__``, although they are defined elsewhere: pytest prints that name before an error, and has little room.
"""

import sys

_IS_SUPPORTED: bool = sys.modules["pytest_flux"]._IS_SUPPORTED

PLACES = {
    "AllocationKeywords": "instance.submission",
    "AsyncFlux": "client.aio",
    "AsyncFluxInstance": "instance.async_instance",
    "AsyncJob": "instance.async_instance",
    "BadDay": "faults",
    "BindingsError": "instance.errors",
    "Broken": "faults",
    "BrokerHandle": "instance.brokers",
    "Call": "instance.programs.program",
    "ClockError": "clock.clock",
    "Connection": "client.connection",
    "Dependency": "instance.history.details",
    "Dump": "embedded.postmortem",
    "DumpJob": "embedded.postmortem",
    "DumpKvs": "embedded.postmortem",
    "DumpOutput": "embedded.postmortem",
    "Events": "instance.events",
    "Fault": "instance.fault_injection.base",
    "Faults": "faults",
    "FixtureKeywords": "instance.setting_table.generated",
    "Flux": "client.handle",
    "FluxError": "protocol.errors",
    "FluxInstance": "instance.flux_instance",
    "FluxInstanceFactory": "plugin.instances.fixture_setup",
    "Hold": "clock.holds",
    "ImpossibleFault": "faults",
    "InstanceClock": "clock.clock",
    "InstanceError": "instance.errors",
    "Job": "instance.job",
    "JobFailed": "client.job_follow",
    "JobList": "instance.job",
    "JobLookupError": "instance.job",
    "JobOutput": "client.job_follow",
    "JobResult": "client.job_follow",
    "JobState": "protocol.literals",
    "JobStatus": "protocol.literals",
    "JobText": "client.job_follow",
    "JobTimeout": "instance.job",
    "Jobs": "client.jobs",
    "Kvs": "client.kvs",
    "LogText": "instance.log",
    "MarkerKeywords": "instance.setting_table.generated",
    "Message": "protocol.message",
    "NothingDue": "faults",
    "OtherUsers": "instance.other_users.users",
    "Program": "instance.programs.program",
    "ProgramFailed": "instance.errors",
    "ProgramKeywords": "instance.programs.outcome",
    "ProgramTimeout": "instance.errors",
    "ProtocolError": "protocol.errors",
    "PytestFluxError": "protocol.base_error",
    "RankKeywords": "instance.programs.outcome",
    "ReactionKeywords": "instance.programs.outcome",
    "Rejection": "findings.rejection_log",
    "Replay": "embedded.traces.result",
    "ReplayedJob": "embedded.traces.job",
    "Root": "client.kvs",
    "Rpc": "client.connection",
    "Settings": "instance.settings",
    "SettingsError": "instance.settings",
    "SettingsKeywords": "instance.setting_table.generated",
    "StreamData": "protocol.ioencode",
    "SubmitKeywords": "instance.submission",
    "Summary": "instance.history.summary",
    "TraceJob": "embedded.traces.job",
    "Transaction": "client.kvs",
    "TreeObject": "protocol.treeobj",
    "__version__": "_version",
    "bad_day": "faults",
    "bad_days": "faults",
    "flux_instance": "plugin.declarations:define",
    "mark": "plugin.declarations",
    "open_dump": "embedded.postmortem",
    "replay": "embedded.traces.api",
    "start": "instance.standalone",
}
"""The module of each public name, and its name there if that differs."""

_PUBLIC = [name for name in PLACES if name != "__version__"]

_PUBLIC_MODULES = ("bindings", "faults")

_OTHER_NAMES = {
    "'start'": "run launch instance cluster connect broker",
    "'JobFailed'": "JobError JobException JobFailure",
    "'flux_instance'": "fixture factory define",
}
"""For some public names, wrong names that people may try instead."""


def find_name(name: str) -> object:
    """Return an attribute of the package. Raises AttributeError."""
    if name == "__all__":
        return _PUBLIC
    if name not in PLACES and name not in _PUBLIC_MODULES:
        raise AttributeError(f"module 'pytest_flux' has no attribute {name!r}{_hint(name)}")
    from importlib import import_module

    if name in _PUBLIC_MODULES:
        return import_module(f"pytest_flux.{name}")
    module, _, attribute = PLACES[name].partition(":")
    if not _IS_SUPPORTED and name != "__version__":
        if module != "plugin.declarations":
            from pytest_flux.system.unsupported import placeholders

            return placeholders.find(name)
        module = "plugin.unsupported"
    return getattr(import_module(f"pytest_flux.{module}"), attribute or name)


def _hint(name: str) -> str:
    if not _IS_SUPPORTED:
        # The modules below cannot be imported, and hasattr() only expects AttributeError.
        return ""
    from pytest_flux.system.unpatched import os

    # `from pytest_flux import SUBMODULE` looks here first, and must not pay for importing the hints.
    path = os.path.join(os.path.dirname(__file__), name)
    if os.path.isdir(path) or os.path.isfile(f"{path}.py"):
        return ""
    from pytest_flux.client.hints import nearest

    return f": {nearest(name, _PUBLIC, _OTHER_NAMES)}"
