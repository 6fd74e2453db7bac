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
        import pytest_flux.system.safeguards as _safeguards  # noqa: F401 - must run before tests patch anything
    finally:
        sys.meta_path.remove(PathFinder)

# The module of each public name. Modules are imported on first use: `flux-start` imports this package, and must start
# fast. Every pytest run loads this file through pytest's import hook, where each name and constant is expensive. So
# the table is one string, and the imports for type checkers are in `__init__.pyi`.
_TABLE = """
AsyncFlux            client.aio
AsyncFluxInstance    instance.async_instance
AsyncJob             instance.async_instance
BindingsError        instance.errors
BrokerHandle         instance.brokers
Call                 instance.programs.program
ClockError           simtime.clock
Connection           client.connection
Dependency           instance.history.details
Dump                 postmortem.dump
DumpJob              postmortem.dump
DumpKvs              postmortem.dump
Events               instance.events
Flux                 client.handle
FluxError            protocol.errors
FluxInstance         instance.flux_instance
FluxInstanceFactory  plugin.fixture_setup
InstanceClock        simtime.clock
InstanceError        instance.errors
Job                  instance.job
JobFailed            client.job_follow
JobList              instance.job
JobLookupError       instance.job
JobOutput            client.job_follow
JobResult            client.job_follow
JobTimeout           instance.job
Jobs                 client.jobs
Kvs                  client.kvs
OtherUsers           instance.other_users.users
Program              instance.programs.program
ProgramFailed        instance.errors
ProgramTimeout       instance.errors
ProtocolError        protocol.errors
Replay               traces.result
ReplayedJob          traces.job
Rpc                  client.connection
Settings             instance.settings
SettingsError        instance.settings
SubmitKeywords       instance.submission
Summary              instance.history.summary
TraceJob             traces.job
__version__          _version
bad_day              faults
bad_days             faults
flux_instance        plugin.declarations:define
mark                 plugin.declarations
open_dump            postmortem.dump
replay               traces.api
start                instance.standalone
"""
_PLACES = dict(map(str.split, _TABLE.strip().splitlines()))

__all__ = [name for name in _PLACES if name != "__version__"]

_OTHER_NAMES = {
    "'start'": "run launch instance cluster connect broker",
    "'JobFailed'": "JobError JobException JobFailure",
    "'flux_instance'": "fixture factory define",
}
"""For some public names, wrong names that people may try instead."""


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

    module, _, attribute = _PLACES[name].partition(":")
    return getattr(import_module(f"{__name__}.{module}"), attribute or name)


def __dir__() -> list[str]:
    return sorted(_PLACES)
