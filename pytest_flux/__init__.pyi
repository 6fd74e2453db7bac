# The public names, for type checkers and editors. `__init__.py` imports each one on first use.

from pytest_flux import bindings as bindings
from pytest_flux import faults as faults
from pytest_flux._version import __version__ as __version__
from pytest_flux.client.aio import AsyncFlux
from pytest_flux.client.connection import Connection, Rpc
from pytest_flux.client.handle import Flux
from pytest_flux.client.job_follow import JobFailed, JobOutput, JobResult, JobText
from pytest_flux.client.jobs import Jobs
from pytest_flux.client.kvs import Kvs, Root, Transaction
from pytest_flux.clock.clock import ClockError, InstanceClock
from pytest_flux.clock.holds import Hold
from pytest_flux.embedded.postmortem import Dump, DumpJob, DumpKvs, DumpOutput, open_dump
from pytest_flux.embedded.traces.api import replay
from pytest_flux.embedded.traces.job import ReplayedJob, TraceJob
from pytest_flux.embedded.traces.result import Replay
from pytest_flux.faults import BadDay, Broken, Faults, ImpossibleFault, NothingDue, bad_day, bad_days
from pytest_flux.findings.rejection_log import Rejection
from pytest_flux.instance.async_instance import AsyncFluxInstance, AsyncJob
from pytest_flux.instance.brokers import BrokerHandle
from pytest_flux.instance.errors import BindingsError, InstanceError, ProgramFailed, ProgramTimeout
from pytest_flux.instance.events import Events
from pytest_flux.instance.fault_injection.base import Fault
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.history.details import Dependency
from pytest_flux.instance.history.summary import Summary
from pytest_flux.instance.job import Job, JobList, JobLookupError, JobTimeout
from pytest_flux.instance.log import LogText
from pytest_flux.instance.other_users.users import OtherUsers
from pytest_flux.instance.programs.outcome import ProgramKeywords, RankKeywords, ReactionKeywords
from pytest_flux.instance.programs.program import Call, Program
from pytest_flux.instance.setting_table.generated import FixtureKeywords, MarkerKeywords, SettingsKeywords
from pytest_flux.instance.settings import Settings, SettingsError
from pytest_flux.instance.standalone import start
from pytest_flux.instance.submission import AllocationKeywords, SubmitKeywords
from pytest_flux.plugin.declarations import define as flux_instance
from pytest_flux.plugin.declarations import mark
from pytest_flux.plugin.instances.fixture_setup import FluxInstanceFactory
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.ioencode import StreamData
from pytest_flux.protocol.literals import JobState, JobStatus
from pytest_flux.protocol.message import Message
from pytest_flux.protocol.treeobj import TreeObject

__all__ = [
    "AllocationKeywords",
    "AsyncFlux",
    "AsyncFluxInstance",
    "AsyncJob",
    "BadDay",
    "BindingsError",
    "Broken",
    "BrokerHandle",
    "Call",
    "ClockError",
    "Connection",
    "Dependency",
    "Dump",
    "DumpJob",
    "DumpKvs",
    "DumpOutput",
    "Events",
    "Fault",
    "Faults",
    "FixtureKeywords",
    "Flux",
    "FluxError",
    "FluxInstance",
    "FluxInstanceFactory",
    "Hold",
    "ImpossibleFault",
    "InstanceClock",
    "InstanceError",
    "Job",
    "JobFailed",
    "JobList",
    "JobLookupError",
    "JobOutput",
    "JobResult",
    "JobState",
    "JobStatus",
    "JobText",
    "JobTimeout",
    "Jobs",
    "Kvs",
    "LogText",
    "MarkerKeywords",
    "Message",
    "NothingDue",
    "OtherUsers",
    "Program",
    "ProgramFailed",
    "ProgramKeywords",
    "ProgramTimeout",
    "ProtocolError",
    "PytestFluxError",
    "RankKeywords",
    "ReactionKeywords",
    "Rejection",
    "Replay",
    "ReplayedJob",
    "Root",
    "Rpc",
    "Settings",
    "SettingsError",
    "SettingsKeywords",
    "StreamData",
    "SubmitKeywords",
    "Summary",
    "TraceJob",
    "Transaction",
    "TreeObject",
    "bad_day",
    "bad_days",
    "flux_instance",
    "mark",
    "open_dump",
    "replay",
    "start",
]
