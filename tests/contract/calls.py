"""How to call each public signature, and how to compare the results.

The tables have a function of the World for each name. A key ``Class.method.parameter`` takes precedence over
``Class.*.parameter``, and that over ``parameter``. Async classes use the entries of their twins.
"""

from __future__ import annotations

import datetime
import fnmatch
import inspect
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from unittest import mock

import hypothesis

import pytest_flux
from pytest_flux import Settings, TraceJob, faults
from pytest_flux.protocol import treeobj
from tests.contract.parameters import REQUIRED
from tests.contract.world import arrived

TWINS = {"AsyncFlux": ("Jobs", "Flux"), "AsyncFluxInstance": ("FluxInstance",), "AsyncJob": ("Job",)}

TRACE = [TraceJob("1", 0, 100, 1, user="a", queue="q"), TraceJob("2", 1, 10, 1, user="b", queue="q")]
SITE = "[[resource.config]]\nhosts = 'node[1-2]'\ncores = '0-3'\n"


def twin_of(name):
    """The name of the plain twin of an async method, or None."""
    kind, _, method = name.partition(".")
    for twin in TWINS.get(kind, ()):
        if hasattr(getattr(pytest_flux, twin), method):
            return f"{twin}.{method}"
    return None


def find(table, name, parameter=None):
    """The entry for a signature or one of its parameters, or None."""
    names = [each for each in (name, twin_of(name)) if each]
    for key in names if parameter is None else [*(f"{each}.{parameter}" for each in names), parameter]:
        for pattern in sorted(table, key=lambda pattern: "*" in pattern):
            if fnmatch.fnmatchcase(key, pattern):
                return table[pattern]
    return None


def after(value, *_):
    """The first argument. The others are evaluated for their effects."""
    return value


def subscribed(w):
    client = w.connect()
    client.subscribe("news")
    return client


def with_request(w):
    client = w.request_to(w.connect())
    w.received = client.request_recv()
    return client


def with_service(w):
    client = w.connect()
    client.service_add(w.service)
    return client


def events(w):
    found = w.of_call.enter_context(w.flux.events("news"))
    w.event_to(found._client)
    return found


def answered(w):
    client = w.connect()
    return after(client.rpc("attr.get", {"name": "size"}), arrived(client))


def drained(w):
    undrained(w).drain(0)
    return w.flux


def undrained(w):
    w.of_call.callback(lambda: w.flux.resources["drain"] and w.flux.undrain(0))
    return w.flux


def stand_ins(w):
    w.of_call.callback(lambda: [each._finish() for each in list(w.flux.lifecycle.injected.programs)])
    return w.flux


def other_users(w):
    w.of_call.callback(w.simulated.other_users.cancel_all)
    return w.simulated.other_users


def never_started(w):
    flux = pytest_flux.FluxInstance()
    w.of_call.callback(flux.kill)
    return flux


def without_entering(w):
    """A nested instance for each call would take minutes. Apart from its block, the request determines it."""
    w.of_call.enter_context(mock.patch("pytest_flux.instance.allocation.inside"))
    return w.flux


def sandboxed(w):
    """An instance that has not been started, whose sandbox owns every path."""
    sandbox = mock.Mock(locate=str, is_in_large_part=lambda _: False)
    w.of_call.enter_context(mock.patch("pytest_flux.sandbox.access.guard_links"))
    return pytest_flux.FluxInstance(lifecycle=mock.Mock(run=mock.Mock(sandbox=sandbox)))


TARGETS = {
    "AsyncFlux.*": lambda w: w.wait(w.async_flux.client()),
    "AsyncFluxInstance.wait_job": lambda w: after(w.async_flux, w.done),
    "AsyncFluxInstance.*": lambda w: w.async_flux,
    "AsyncJob.cancel": lambda w: w.async_flux.job(w.held().id),
    "AsyncJob.kill": lambda w: w.async_flux.job(w.running().id),
    "AsyncJob.wait_job": lambda w: w.async_flux.job(w.nested.id),
    "AsyncJob.*": lambda w: w.async_flux.job(w.done.id),
    "BadDay.*": lambda w: pytest_flux.bad_day(size=1, personality="job"),
    "BrokerHandle.*": lambda w: w.simulated.brokers[1],
    "Connection.dispatch": lambda w: w.event_to(subscribed(w)),
    "Connection.*": lambda w: w.connect(),
    "Dump.*": lambda w: w.dump,
    "DumpJob.*": lambda w: w.dump.job(w.done.id),
    "DumpKvs.*": lambda w: w.dump.kvs,
    "Events.*": events,
    "Faults.*": lambda w: w.simulated.faults,
    "Flux.event_recv": lambda w: w.event_to(subscribed(w)),
    "Flux.request_recv": lambda w: w.request_to(w.connect()),
    "Flux.respond*": with_request,
    "Flux.service_remove": with_service,
    "Flux.unsubscribe": subscribed,
    "Flux.*": lambda w: w.connect(),
    "FluxInstance.allocation": without_entering,
    "FluxInstance.drain": undrained,
    "FluxInstance.kill": never_started,
    "FluxInstance.path": sandboxed,
    "FluxInstance.program": stand_ins,
    "FluxInstance.stop_queue": lambda w: after(w.flux, w.of_call.callback(w.flux.start_queue)),
    "FluxInstance.undrain": drained,
    "FluxInstance.wait_all": lambda w: after(w.flux, w.done, w.flux.cancel_all(), w.flux.wait_all()),
    "FluxInstance.wait_job": lambda w: after(w.flux, w.done),
    "FluxInstance.*": lambda w: w.flux,
    "InstanceClock.*": lambda w: w.simulated.clock,
    "Job.cancel": lambda w: w.held(),
    "Job.kill": lambda w: w.running(),
    "Job.wait_job": lambda w: w.nested,
    "Job.*": lambda w: w.done,
    "JobList.*": lambda w: pytest_flux.JobList([w.done]),
    "JobResult.*": lambda w: pytest_flux.JobResult(1),
    "Jobs.*": lambda w: w.connect().jobs,
    "Kvs.*": lambda w: pytest_flux.Kvs(w.connect()),
    "Message.*": lambda w: pytest_flux.Message(1, "topic", b"{}\0", routes=[]),
    "OtherUsers.*": other_users,
    "Replay.*": lambda w: pytest_flux.replay(TRACE, 1),
    "Rpc.*": answered,
    "Summary.*": lambda w: pytest_flux.Summary("a"),
    "Transaction.*": lambda w: w.flux.kvs.transaction(),
    "TreeObject.*": lambda w: treeobj.valref(["sha1-" + "0" * 40]),
}
"""The object of each method. Its waits are satisfied already."""

VALUES = {
    "AsyncFlux.stream.topic": lambda w: "job-info.eventlog-watch",
    "AsyncFlux.stream.payload": lambda w: {"id": w.done.id, "path": "eventlog", "flags": 0},
    "BadDay.happen.flux": lambda w: w.simulated,
    "Flux.respond*.request": lambda w: w.received,
    "Flux.service_*.name": lambda w: w.service,
    "Flux.setattr.name": lambda w: "log-stderr-level",
    "Flux.*subscribe.topic": lambda w: "news",
    "FluxInstance.events.topic": lambda w: "news",
    "FluxInstance.program.name": lambda w: "solver",
    "FluxInstance.wait_status.status": lambda w: "full",
    "Jobs.*raise*.jobid": lambda w: w.held(),
    "Jobs.cancel.jobid": lambda w: w.held(),
    "Jobs.*kill.jobid": lambda w: w.running(),
    "Jobs.memo.jobid": lambda w: w.held(),
    "Jobs.update.jobid": lambda w: w.held(),
    "Jobs.urgency.jobid": lambda w: w.held(),
    "Jobs.wait.jobid": lambda w: w.waitable(),
    "Job*.wait_event.name": lambda w: "finish",
    "Kvs.*_namespace.name": lambda w: w.service,
    "*.readlink.key": lambda w: "link",
    "*.append.key": lambda w: "other",
    "*.mkdir.key": lambda w: "other",
    "*.symlink.key": lambda w: w.service,
    "*.put*.key": lambda w: w.service,
    "*.unlink.key": lambda w: "other",
    "*Flux*.getattr.name": lambda w: "size",
    "Dump.path": lambda w: w.archive,
    "open_dump.path": lambda w: w.archive,
    "replay.nodes": lambda w: 1,
    "argv": lambda w: ["sh", "-c", r"cat; printf 'a\377'; pwd -P; echo b >&2"],
    "callback": lambda w: print,
    "command": lambda w: ["echo", "a"],
    "complaint": lambda w: "late",
    "delay": lambda w: 1,
    "entry": lambda w: treeobj.val(b"1"),
    "errnum": lambda w: 1,
    "event": lambda w: {"name": "exception", "timestamp": 1, "context": {"type": "a", "severity": 0}},
    "expected": lambda w: "b",
    "file": lambda w: "out",
    "flux": lambda w: w.connect(),
    "function": lambda w: lambda _: 1,
    "instance": lambda w: w.flux,
    "is_done": lambda w: lambda: True,
    "job": lambda w: 1,
    "job_id": lambda w: w.done.id,
    "jobid": lambda w: w.done.id,
    "jobspec": lambda w: w.jobspec,
    "key": lambda w: "key",
    "kind": lambda w: "cancel",
    "memo": lambda w: {"a": [1]},
    "moment": lambda w: w.simulated.clock.now() + datetime.timedelta(seconds=1),
    "*.write_html.path": lambda w: "out.html",
    "path": lambda w: "out.tar",
    "predicate": lambda w: lambda: True,
    "ref": lambda w: w.dump.kvs.root,
    "refs": lambda w: ["sha1-" + "1" * 40],
    "rpc": answered,
    "runtime": lambda w: "1m",
    "sequence": lambda w: 1,
    "signum": lambda w: 15,
    "state": lambda w: "RUN",
    "target": lambda w: "key",
    "timeout": lambda w: 60,
    "topic": lambda w: "attr.get",
    "trace": lambda w: TRACE,
    "updates": lambda w: {"attributes.system.duration": 60.0},
    "urgency": lambda w: 0,
    "userid": lambda w: os.getuid(),
    "value": lambda w: "1",
}
"""Values of the required parameters."""

_HELD = lambda w: {"urgency": 0}  # noqa: E731
EXTRAS = {
    "*.rpc": lambda w: {"payload": {"name": "size"}},
    "AsyncFlux.stream": lambda w: {"payload": VALUES["AsyncFlux.stream.payload"](w)},
    "*Flux": lambda w: {"uri": w.flux.uri},
    "FluxInstance.allocation": _HELD,
    "FluxInstance.submit*": _HELD,
    "FluxInstance.*drain": lambda w: {"nodes": 0},
    "OtherUsers.submit": _HELD,
    "Jobs.*submit": _HELD,
    "Jobs.list": lambda w: {"constraint": {"name": ["absent"]}},
    "Jobs.wait": lambda w: {"jobid": VALUES["Jobs.wait.jobid"](w)},
    **dict.fromkeys(("faults.kill", "faults.preempt", "faults.time_out"), lambda w: {"job": 1}),
    "bad_days": lambda w: {"within": 2, "jobs": 1, "faults": [faults.drain]},
    "faults.drain": lambda w: {"rank": 1},
    "faults.lose": lambda w: {"rank": 1},
}
"""Optional arguments that make a call valid, or cheap."""

REPLACES = {"host": "rank"}
"""Parameters that exclude an extra argument."""

SEQUENCES = {
    "FluxInstance.program.exec": lambda w: ["echo", "done"],
    "FluxInstance.program.on_signal": lambda w: [{"USR1": {"status": 75}}, {}],
    "FluxInstance.program.status": lambda w: [1, 2],
    "FluxInstance.program.std*": lambda w: ["a", "b"],
    "FluxInstance.program.takes": lambda w: [1, "2m"],
    "FluxInstance.program.writes": lambda w: [{"a": "1"}, {"b": "2"}],
    "bad_days.faults": lambda w: [faults.kill, faults.drain],
    "always": lambda w: [lambda _: True],
    "argv": VALUES["argv"],
    "attrs": lambda w: ["name"],
    "broker_opts": lambda w: ["-Slog-level=6", "-Stbon.topo=kary:1"],
    "caught_in": lambda w: [write.__code__],
    "cluster": lambda w: [str(write(w.path / "site.toml", SITE))],
    "command": VALUES["command"],
    "dependency": lambda w: ["begin-time:1"],
    "extra_groups": lambda w: [],
    "failures": lambda w: [(0, 5, 6)],
    "flags": lambda w: ["debug"],
    "host": lambda w: ["a", "b"],
    "ignore": lambda w: ["a", "b"],
    "nodes": lambda w: [0],
    "pass_fds": lambda w: [w.flux.client.fileno()],
    "policies": lambda w: ["fcfs"],
    "rank": lambda w: [1, 2],
    "refs": VALUES["refs"],
    "runtime": lambda w: ["1m", "2m"],
    "sandbox": lambda w: ["/p/a", "/p/b"],
    "sandbox_copy": lambda w: [str(w.path)],
    "trace": VALUES["trace"],
    "wrap": lambda w: ["env", "A=1"],
}
"""A list for each parameter that accepts several values."""

MAPPINGS = {
    "Flux*.run.env": lambda w: {"PATH": "/usr/bin:/bin"},
    "AsyncFlux.stream.payload": VALUES["AsyncFlux.stream.payload"],
    "at": lambda w: treeobj.dirref(w.flux.kvs.root().ref).json(),
    "attributes": lambda w: {"exec": {"note": 1}, "shell": {"options": {"a": {"b": [1]}}}},
    "attrs": lambda w: {"a": "1"},
    "banks": lambda w: {"a": "x", "b": "y"},
    "command": VALUES["jobspec"],
    "conf": lambda w: {"queues": {"debug": {"requires": ["a"]}}},
    "constraint": lambda w: {"name": ["absent"]},
    "env": lambda w: {"A": "1"},
    "environment": lambda w: {"PATH": "/usr/bin:/bin"},
    "event": VALUES["event"],
    "jobspec": VALUES["jobspec"],
    "limits": lambda w: {"q": {"jobs": 1}},
    "memo": VALUES["memo"],
    "on_signal": lambda w: {"USR1": {"status": 75, "writes": {"a": "1"}}},
    "payload": lambda w: {"name": "size"},
    "ranks": lambda w: {0: {"status": [1, 2]}},
    "shell_options": lambda w: {"a": {"b": 1}, "a.c": 2},
    "updates": VALUES["updates"],
    "value": lambda w: {"a": [1]},
    "writes": lambda w: {"a": "1"},
}
"""A mapping, nested if possible, for each parameter that accepts one."""


def write(path, text):
    path.write_text(text)
    path.chmod(0o755)
    return path


def _nothing(w, path):
    return None


FILES = {
    "Dump.path": lambda w, path: shutil.copy(w.archive, path),
    "open_dump.path": lambda w, path: shutil.copy(w.archive, path),
    **dict.fromkeys(("argv", "command", "executable", "name"), lambda w, path: write(path, "#!/bin/sh\necho b\n")),
    **dict.fromkeys(("cwd", "rundir", "statedir", "sandbox", "sandbox_copy"), lambda w, path: path.mkdir()),
    **dict.fromkeys(("csv", "file", "path", "output", "error", "stdout", "stderr"), _nothing),
    **dict.fromkeys(("input", "stdin", "recovery"), lambda w, path: path.touch()),
    "cluster": lambda w, path: write(path, SITE),
    "trace": lambda w, path: write(path, "JobID|Submit|Elapsed|NCPUS\n7|2025-01-31T20:00:00|04:00:00|1\n"),
}
"""For each parameter that accepts a path, a function that creates what must exist there."""


class Call:
    """A valid call of a signature. ``arguments`` may be changed before :meth:`make`."""

    def __init__(self, w, signature):
        self._w, self._signature = w, signature
        name = signature.name
        w.service = f"name{next(w.numbers)}"
        self._function = signature.function
        if "." in name and not name.startswith("faults."):
            target = find(TARGETS, name)
            assert target, f"add an object for {name} to TARGETS"
            self._function = getattr(target(w), name.partition(".")[2])
        self._declared = inspect.signature(self._function).parameters
        self.arguments = dict((find(EXTRAS, name) or (lambda w: {}))(w))
        for each in signature.parameters:
            if each.default is REQUIRED and self._declared[each.name].kind is not inspect.Parameter.VAR_POSITIONAL:
                value = find(VALUES, name, each.name)
                assert value, f"add a value for {name}.{each.name} to VALUES"
                self.arguments[each.name] = value(w)

    def set(self, name, value):
        if name == "command" and isinstance(value, Mapping):
            self.arguments = {"urgency": 0}
        if value is not None:
            self.arguments.pop(REPLACES.get(name), None)
        self.arguments[name] = value

    def make(self):
        """Call the function, and return its result."""
        keywords = dict(self.arguments)
        only = [name for name, each in self._declared.items() if each.kind is each.POSITIONAL_ONLY]
        values = [keywords.pop(name) for name in only if name in keywords]
        # A start for each call would take minutes. Except for its waits, the settings determine an instance.
        # test_settings.py starts real ones with the forms of values that must reach another process.
        if self._signature.name == "BadDay.instance":
            self._w.of_call.enter_context(mock.patch("pytest_flux.faults.make_standalone", self._share_instance))
        if self._signature.name == "start" and not {"timeout", "exit_timeout"} & keywords.keys():
            self._w.of_call.enter_context(mock.patch.object(pytest_flux.FluxInstance, "start"))
        result = self._function(*values, **keywords)
        if self._signature.name == "FluxInstance.allocation":
            return self._w.of_call.enter_context(result)
        if inspect.isasyncgen(result):
            result = _collect(result)
        return self._w.wait(result) if inspect.iscoroutine(result) else result

    def _share_instance(self, _):
        return mock.MagicMock(__enter__=lambda _: self._w.simulated, __exit__=lambda *_: None)

    def describe(self, result):
        """A value that is equal for results with the same meaning."""
        look = find(LOOKS, self._signature.name)
        return plain(self._w, result if look is None else look(self._w, result))


async def _collect(values):
    return [each async for each in values]


def _submitted(w, jobid):
    return w.flux.job(jobid)


def _example(w, strategy):
    how = hypothesis.settings(phases=[hypothesis.Phase.generate], database=None, derandomize=True)
    return hypothesis.find(strategy, lambda _: True, settings=how)


def _behaviour(w, program):
    return os.path.basename(program.name), [program._behaviour.decide(None, number, 1) for number in (0, 1)]


LOOKS = {
    "Connection.rpc": lambda w, rpc: rpc.get(),
    "FluxInstance.drain": lambda w, _: list(w.flux.resources["drain"]),
    "FluxInstance.program": _behaviour,
    "FluxInstance.undrain": lambda w, _: list(w.flux.resources["drain"]),
    "FluxInstance.wait_all": lambda w, jobs: bool(jobs),
    "Flux.publish": lambda w, number: type(number),
    "Jobs.begin_submit": lambda w, rpc: _submitted(w, rpc.get()["id"]),
    "Jobs.last": lambda w, ids: ids == (w.flux.jobs[-1].id,),
    "Jobs.submit": _submitted,
    "Jobs.wait": lambda w, answer: answer["success"],
    "Kvs.ls": lambda w, entries: entries["key"],
    "Kvs.walk": lambda w, entries: dict(entries)["key"],
    "Kvs.watch": lambda w, values: after(next(values), values.close()),
    "OtherUsers.fill": lambda w, jobs: [job.time_limit for job in jobs],
    "Transaction.begin": lambda w, rpc: sorted(rpc.get()),
    "bad_days": _example,
    "flux_instance": lambda w, fixture: type(fixture),
    "mark": lambda w, marker: marker.name,
}
"""Results that need more than :func:`plain`."""

_PATH_OPTIONS = (("output", "stdout"), ("output", "stderr"), ("input", "stdin"))


def _request(job):
    jobspec = job.jobspec
    system = jobspec["attributes"]["system"]
    for kind, stream in _PATH_OPTIONS:
        if file := system.get("shell", {}).get("options", {}).get(kind, {}).get(stream):
            file["path"] = os.path.join(system["cwd"], file["path"])
    submission = job._current().submission
    return jobspec, submission["urgency"], submission["flags"]


def plain(w, value):
    """Describe a result, without the ids, times and identities in which equal results differ."""
    p = pytest_flux
    match value:
        case p.AsyncJob():
            return _request(value._job)
        case p.Job():
            return _request(value)
        case p.FluxInstance():
            value.stop()
            value.kill()
            return plain(w, value.settings)
        case p.BadDay():
            return repr(value.faults), plain(w, Settings(**value.instance_settings()))
        case Settings():
            sandbox = value.sandbox, value.sandbox_copy
            # An instance reads its settings more than once.
            value.spec()
            return value.spec(), sandbox, value.timeout, value.restore, value.watch_scripts, value.role
        case p.Flux() | p.Events():
            value.close()
            return repr(value)
        case p.Rpc():
            return value.get()
        case p.Kvs():
            return value.namespace, value.at, value.get("key")
        case p.Dump():
            with value:
                return value.kvs.get("key")
        case p.Message():
            return value.type, value.payload
        case p.Replay():
            return list(value.jobs), value.refused, value.interrupted
        case p.Transaction():
            return len(value)
        case p.JobResult():
            return value.values
        case p.JobOutput() | p.JobText() | p.DumpJob() | p.Fault() | p.AsyncFlux() | p.TreeObject():
            return repr(value)
        case subprocess.CompletedProcess():
            arguments = value.args if isinstance(value.args, (list, tuple)) else [value.args]
            return [os.path.basename(each) for each in arguments], value.returncode, value.stdout, value.stderr
        case p.Root() | p.AsyncFluxInstance() | datetime.datetime():
            return type(value)
        case Path():
            return str(value)
        case AbstractContextManager():
            with value:
                return None
        case Mapping():
            return {key: plain(w, each) for key, each in value.items()}
        case list() | tuple() | Iterator():
            return [plain(w, each) for each in value]
    return value
