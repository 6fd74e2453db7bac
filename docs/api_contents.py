"""The contents of the API reference. Add each new public name here, and run ``python docs/reference.py``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from pytest_flux import faults


@dataclass(frozen=True)
class Entry:
    """A public class or function, named relative to ``pytest_flux``.

    A class shows the public members that it defines with a docstring, apart from those in ``omit``.
    """

    name: str
    is_constructed: bool = False
    """Whether users call the class, so that its parameters are shown."""
    text: str = ""
    """Replaces the docstring."""
    omit: str = ""
    only: str | None = None
    """Show these members instead."""
    hidden_parameters: str = ""
    """Parameters of its methods that only the package passes."""
    inherits: bool = False
    """Also show the members of the base classes."""
    shows_all_fields: bool = False
    """Also show the annotated fields that have no docstring."""
    attributes: Mapping[str, str] = field(default_factory=dict)
    """Descriptions of the attributes that have no docstring."""


INTRODUCTION = """\
API reference
=============

.. docs/reference.py generates these pages from the docstrings of the names in docs/api_contents.py.

You can `rely on <upgrading.rst#compatibility-promises>`_ the names on these pages, and on their
`aliases <jobs.rst#aliases>`_. The public modules are ``pytest_flux``, ``pytest_flux.faults`` and
``pytest_flux.bindings``. All other modules and attributes are internal, and may change in any release.

The package is fully typed, and each class in a public signature has a public name. Protocols, such as ``HasId``, have
none, because any object with their attributes will do.
"""
_ID = {"id": "The job id, as an integer."}
_STATES = """\
The ``Literal`` type of ``job.state``. After ``assert job.state == "RUN"``, mypy assumes that the state stays
``"RUN"``, and rejects a later comparison with another state. To avoid this, compare ``job.wait().status`` or
``str(job.state)`` the second time."""
_FAULTS = """\
``pytest_flux.faults`` also exports ``bad_day``, ``BadDay``, ``Faults`` and the exceptions ``Broken``,
``ImpossibleFault`` and ``NothingDue``. So ``from pytest_flux.faults import *`` imports all names in the repr of a
day, which is Python code."""
_TYPES = """\
The classes on this page annotate functions that pass keywords on, as in ``**settings: Unpack[SettingsKeywords]``.
The keys of the first three are the `settings <../reference.rst#settings>`_."""
_EXCEPTIONS = (
    "PytestFluxError InstanceError SettingsError JobFailed JobTimeout JobLookupError ProgramFailed ProgramTimeout "
    "ClockError NothingDue Broken ImpossibleFault BindingsError"
)

SECTIONS: dict[str, list[Entry | str]] = {
    "Instances": [
        Entry("FluxInstance", omit="lifecycle"),
        Entry("FluxInstanceFactory"),
        Entry("BrokerHandle", attributes={"rank": "The broker's rank."}),
        Entry("Kvs", is_constructed=True),
        Entry("Events"),
        Entry("LogText", only=""),
    ],
    "Jobs": [
        Entry("Job", inherits=True, omit="result", attributes=_ID),
        Entry("JobList"),
        Entry("JobResult", omit="add success return_code exit_code"),
        Entry("JobText", shows_all_fields=True),
        Entry("JobOutput"),
        Entry("Rejection", only=""),
        Entry("Summary", only=""),
        Entry("Dependency", only=""),
        Entry("OtherUsers"),
    ],
    "Stand-ins": [
        Entry(
            "Program",
            only="",
            attributes={
                "name": "The name or path that the program stands in for.",
                "path": "The path of the stand-in's own executable, for code that does not search ``PATH``.",
                "calls": "The launches so far, in order, as a list of ``Call``.",
            },
        ),
        Entry("Call"),
    ],
    "Virtual time": [Entry("InstanceClock"), Entry("Hold", only="")],
    "Fixtures and settings": [
        Entry("flux_instance"),
        Entry("mark"),
        Entry("start"),
        Entry(
            "Settings",
            text="The `settings <../reference.rst#settings>`_ of an instance, each as a keyword and an attribute.",
            only="has_fake_nodes",
        ),
    ],
    "Exceptions": [
        *(Entry(name, is_constructed=True, only="") for name in _EXCEPTIONS.split()),
        Entry(
            "FluxError",
            is_constructed=True,
            only="",
            attributes={"errnum": "The error number of the response.", "text": "The text of the response, or None."},
        ),
        Entry("ProtocolError", is_constructed=True, only=""),
    ],
    "Faults": [
        _FAULTS,
        Entry("bad_day"),
        Entry("bad_days"),
        Entry("BadDay", inherits=True, omit="instance_settings"),
        Entry("Fault", only=""),
        Entry("Faults", omit="close", hidden_parameters="caught_in"),
        *(
            Entry(f"faults.{name}", is_constructed=True, only="")
            for name in sorted(kind.__name__ for kind in faults.KINDS)
        ),
    ],
    "Dumps": [
        Entry("open_dump"),
        Entry("Dump", is_constructed=True),
        Entry("DumpJob"),
        Entry("DumpOutput"),
        Entry(
            "StreamData",
            only="",
            attributes={"stream": 'The name of the stream, such as ``"stdout"``.', "data": "The bytes."},
        ),
        Entry("DumpKvs", omit="extent load"),
    ],
    "Async API": [
        Entry("AsyncFluxInstance", is_constructed=True),
        Entry("AsyncJob", omit="result", attributes=_ID),
        Entry("AsyncFlux", is_constructed=True),
    ],
    "Python bindings": [
        "These functions make ``import flux`` work `outside the plugin's fixtures <../python.rst#outside-tests>`_.",
        Entry("bindings.enable"),
        Entry("bindings.directory"),
        Entry("bindings.check"),
        Entry("bindings.NewerFluxPythonWarning", only=""),
    ],
    "Trace replay": [
        Entry("replay"),
        Entry("Replay"),
        Entry("ReplayedJob", is_constructed=True),
        Entry("TraceJob", is_constructed=True, omit="check"),
    ],
    "Types": [
        _TYPES,
        Entry("SettingsKeywords", only=""),
        Entry("MarkerKeywords", only=""),
        Entry("FixtureKeywords", only=""),
        Entry("AllocationKeywords", shows_all_fields=True, omit="ntasks tasks num_nodes duration job_name"),
        Entry(
            "SubmitKeywords",
            inherits=True,
            shows_all_fields=True,
            omit="ntasks tasks num_nodes duration job_name stdin stdout stderr label",
        ),
        Entry("ProgramKeywords", shows_all_fields=True, inherits=True),
        Entry("RankKeywords", shows_all_fields=True, inherits=True),
        Entry("ReactionKeywords", shows_all_fields=True, inherits=True),
        Entry("JobState", text=_STATES),
        Entry("JobStatus", text="The ``Literal`` type of ``job.status``, to which the same applies."),
    ],
    "Low-level client": [
        Entry("Flux", is_constructed=True),
        Entry("Connection", is_constructed=True, omit="abandon announce wait_for"),
        Entry("Rpc"),
        Entry("Jobs"),
        Entry(
            "Message",
            only="errnum sequence json text",
            attributes={
                "topic": "The topic, such as the name of an event, or None.",
                "payload": "The payload as bytes, or None.",
            },
        ),
        Entry("Transaction"),
        Entry(
            "Root",
            only="",
            attributes={
                "ref": "The blobref, which ``Kvs(at=)`` accepts.",
                "sequence": "The sequence number, which grows with each commit.",
            },
        ),
        Entry("TreeObject", only="json value"),
    ],
}
"""The entries of each page, and the paragraphs between them."""
