"""Every public call treats its arguments in the same way.

``parameters.py`` finds the signatures, and decides from each annotation which rules apply. ``calls.py`` has valid
arguments by name. So a new parameter is either checked, or fails here with the name of the table that lacks it.
"""

from __future__ import annotations

import copy
import datetime
import fnmatch
import inspect
import math
import os
import shutil
from contextlib import suppress
from pathlib import Path

import pytest

import pytest_flux
from tests.contract import calls
from tests.contract.parameters import REQUIRED, signatures
from tests.contract.world import World

pytestmark = pytest.mark.slow

SIGNATURES = signatures()

_DECLARATIONS = "mark.* flux_instance.*"
_SETTINGS = "Settings start bad_day bad_days"


def of(functions, parameters):
    return " ".join(f"{function}.{name}" for function in functions.split() for name in parameters.split())


EXCEPTIONS = {
    "default": {
        of("FluxInstance.run", "stdin stdout stderr"): "as in subprocess, None passes on the caller's own stream",
        of("bad_day bad_days", "size clock exit_timeout"): "a day has other defaults than Settings",
    },
    "forms": {
        _DECLARATIONS: "a list parametrizes the test, and a tuple does not",
        "FluxInstance.run.extra_groups": "only root may set groups",
    },
    "path": {
        _DECLARATIONS: "the plugin resolves these paths later, from the file of the test",
        "*.submit.command": "a string is a command line for a shell",
        of(_SETTINGS, "wrap"): "a string is split at commas, and a path is one word; see test_settings.py",
    },
    "relative": {
        "FluxInstance.run.argv FluxInstance.run.executable": "a name is searched for in PATH",
        "FluxInstance.program.name": "a name goes on PATH, and a path starts at the directory of each task",
        of(_SETTINGS, "rundir statedir") + " Settings.recovery start.recovery": (
            "resolved at each start, so that a test can use a module's Settings after chdir(tmp_path)"
        ),
        of(_SETTINGS, "sandbox"): "a directory of the site must be absolute",
        "OtherUsers.submit.*": "the job runs nothing, in /",
    },
    "tilde": {
        of(_SETTINGS, "sandbox_copy") + " FluxInstance.path.path": "~ is documented as the home directory",
    },
    "unchanged": {
        _DECLARATIONS: "as with pytest's own markers, a conftest may fill a shared table after the import",
        "FluxInstance.run.extra_groups": "only root may set groups",
    },
    "zero": {
        "*.rpc.timeout Flux.timeout Jobs.so_far.timeout Jobs.list.timeout": "this limits a response, not a wait",
        "Jobs.run.timeout replay.timeout FluxInstance.run.timeout": "the call itself starts the work",
        of(_SETTINGS, "timeout exit_timeout") + f" {_DECLARATIONS}": "this is a setting, not a wait",
    },
    "long": {},
    "twin": {
        "AsyncFlux.*.timeout AsyncFluxInstance.rpc.timeout": "the event loop cancels a wait",
        "AsyncFlux.rpc.streaming AsyncFlux.stream.*": "stream() takes the place of rpc(streaming=True)",
        "AsyncFlux.post.nodeid AsyncFlux.post.flags": "only the nearest broker is needed",
        "AsyncFluxInstance.call.*": "this is the way to the plain instance",
    },
}
"""For each rule, the parameters that are exempt from it, and why."""


def is_exempt(rule, name):
    return any(fnmatch.fnmatchcase(name, each) for patterns in EXCEPTIONS[rule] for each in patterns.split())


class Raised(str):
    """The outcome of a call that has raised an exception."""

    __slots__ = ()


class Checker:
    """Makes calls, and collects the violations of a rule, so that one run shows them all."""

    def __init__(self, world):
        self.world, self.problems = world, []

    def each(self, rule, *kinds):
        """The parameters of one of these kinds, with their signatures."""
        for signature in SIGNATURES:
            for parameter in signature.parameters:
                is_wanted = not kinds or parameter.kinds.intersection(kinds)
                if is_wanted and not is_exempt(rule, f"{signature.name}.{parameter.name}"):
                    yield signature, parameter

    def sample(self, table, signature, parameter):
        found = calls.find(getattr(calls, table), signature.name, parameter.name)
        assert found, f"add {signature.name}.{parameter.name} to {table}"
        return found

    def outcome(self, signature, name=None, value=REQUIRED, then=lambda: None):
        """Call with ``name=value``, or without ``name``. ``then`` runs before the result is looked at."""
        with self.world.of_call:
            call = calls.Call(self.world, signature)
            if value is REQUIRED:
                call.arguments.pop(name, None)
            else:
                call.set(name, value)
            try:
                result = call.make()
                then()
                return call.describe(result)
            except Exception as error:  # noqa: BLE001 - it is compared, or reported
                return Raised(f"{type(error).__name__}: {error}")

    def succeed(self, what, outcome):
        if isinstance(outcome, Raised):
            self.problems.append(f"{what}: {outcome}")
        return outcome

    def agree(self, what, first, second):
        if first != second:
            first, second = str(first), str(second)
            start = max(len(os.path.commonprefix([first, second])) - 60, 0)  # noqa: RUF071 - not paths
            self.problems.append(f"{what}: {first[start:][:200]} != {second[start:][:200]}")

    def finish(self):
        if self.problems:
            pytest.fail("\n".join(self.problems), pytrace=False)


def checking(tmp_path, monkeypatch, engine):
    (home := tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.chdir(tmp_path)
    # The brokers must not be in the directories that the calls use, so start them now. Stay in this instance, or
    # each call that starts another one would change the environment that later jobs inherit.
    with World(tmp_path.resolve(), engine) as world, world.flux.environ():
        yield Checker(world)


@pytest.fixture
def check(tmp_path, monkeypatch):
    yield from checking(tmp_path, monkeypatch, "embedded")


@pytest.fixture
def check_both(tmp_path, monkeypatch, engine):
    yield from checking(tmp_path, monkeypatch, engine)


@pytest.fixture
def typed_input():
    """Put text on this process's stdin, which no call may read."""
    saved, (read, write) = os.dup(0), os.pipe()
    os.write(write, b"typed")
    os.dup2(read, 0)
    os.close(read)
    os.close(write)
    yield
    os.dup2(saved, 0)
    os.close(saved)


@pytest.mark.usefixtures("typed_input")
def test_explicit_default_equals_omitted_argument(check):
    usual = {each.name: check.succeed(each.name, check.outcome(each)) for each in SIGNATURES}
    for signature, parameter in check.each("default"):
        if parameter.default is not REQUIRED:
            extras = calls.find(calls.EXTRAS, signature.name)
            is_given = extras is not None and parameter.name in extras(check.world)
            omitted = check.outcome(signature, parameter.name) if is_given else usual[signature.name]
            given = check.outcome(signature, parameter.name, parameter.default)
            check.agree(f"{signature.name}({parameter.name}={parameter.default!r})", omitted, given)
    check.finish()


_FORMS = {"list": list, "tuple": tuple, "generator": lambda values: (each for each in values)}


def declared_form(parameter):
    return _FORMS["list" if "list" in parameter.kinds else "tuple"]


def test_list_tuple_and_generator_agree(check):
    """Sequence parameters give the same result for each type, or reject a type that is not in their annotation."""
    for signature, parameter in check.each("forms", "list", "tuple"):
        what, values = (
            f"{signature.name}.{parameter.name}",
            check.sample("SEQUENCES", signature, parameter)(check.world),
        )
        expected = check.succeed(what, check.outcome(signature, parameter.name, declared_form(parameter)(values)))
        for name, form in _FORMS.items():
            if form is not declared_form(parameter):
                found = check.outcome(signature, parameter.name, form(values))
                is_rejected = isinstance(found, Raised) and found.startswith(("TypeError", "SettingsError"))
                if name in parameter.kinds or not is_rejected:
                    check.agree(f"{what} as a {name}", expected, found)
    check.finish()


def with_path(check, signature, parameter, name, form):
    """The outcome of a call with the file ``name``, after a change of directory, and the files that exist then."""
    top = check.world.path / "paths"
    shutil.rmtree(top, ignore_errors=True)
    (path := top / "here" / name).parent.mkdir(parents=True)
    (top / "later").mkdir()
    check.sample("FILES", signature, parameter)(check.world, path)
    os.chdir(top / "here")
    try:
        outcome = check.outcome(signature, parameter.name, form(path), then=lambda: os.chdir(top / "later"))
    finally:
        os.chdir(check.world.path)
    return check.succeed(f"{signature.name}({parameter.name}={form(path)!r})", outcome), sorted(top.rglob("*"))


def test_str_and_path_agree(check):
    for signature, parameter in check.each("path", "path"):
        outcomes = [with_path(check, signature, parameter, "file.tar", form) for form in (str, Path)]
        check.agree(f"{signature.name}.{parameter.name}", *outcomes)
    check.finish()


def test_relative_path_is_resolved_when_given(check):
    for signature, parameter in check.each("path", "path"):
        what = f"{signature.name}.{parameter.name}"
        if is_exempt("relative", what):
            continue
        for name in ["-file.tar"] if is_exempt("tilde", what) else ["-file.tar", "~/file.tar"]:
            absolute = with_path(check, signature, parameter, name, str)
            check.agree(f"{what}={name!r}", absolute, with_path(check, signature, parameter, name, lambda _: name))  # noqa: B023
    check.finish()


def empty(value):
    """Empty all containers in a value."""
    if isinstance(value, (dict, list, tuple)):
        for each in value.values() if isinstance(value, dict) else value:
            empty(each)
        with suppress(AttributeError):
            value.clear()


def test_arguments_are_neither_changed_nor_aliased(check):
    for table, kind in ("MAPPINGS", "mapping"), ("SEQUENCES", "list"):
        for signature, parameter in check.each("unchanged", kind):
            what, sample = (
                f"{signature.name}.{parameter.name}",
                check.sample(table, signature, parameter)(check.world),
            )
            value = copy.deepcopy(sample)
            expected = check.succeed(what, copy.deepcopy(check.outcome(signature, parameter.name, value)))
            check.agree(f"{what} was changed", sample, value)
            value = copy.deepcopy(sample)
            found = check.outcome(signature, parameter.name, value, then=lambda: empty(value))  # noqa: B023
            check.agree(f"{what} is aliased", expected, found)
    check.finish()


def test_satisfied_wait_accepts_any_timeout(check_both):
    check = check_both
    for rule, timeouts in ("zero", [0]), ("long", [datetime.timedelta.max, math.inf]):
        for signature, parameter in check.each(rule, "timeout"):
            for timeout in timeouts:
                what = f"{signature.name}({parameter.name}={timeout!r})"
                check.succeed(what, check.outcome(signature, parameter.name, timeout))
    check.finish()


def test_unsatisfied_wait_fails_with_timeout_zero(check):
    flux, client = check.world.flux, check.world.flux.client
    held = flux.submit(["true"], urgency=0, flags="waitable")
    for wait in (
        lambda: client.jobs.wait(held, 0),
        lambda: client.event_recv(0),
        lambda: flux.brokers[0].wait(0),
        lambda: flux.kvs.wait_create("absent", 0),
        lambda: flux.kvs.wait_version(10**6, 0),
        lambda: flux.wait_status("lost", timeout=0),
        lambda: next(flux.kvs.watch("absent", wait=True, timeout=0)),
    ):
        with pytest.raises(TimeoutError):
            wait()


def test_async_method_agrees_with_its_twin(check):
    by_name = {each.function: each for each in SIGNATURES}
    for signature in SIGNATURES:
        if signature.name.partition(".")[0] not in calls.TWINS or "." not in signature.name:
            continue
        ours, theirs = {each.name: each for each in signature.parameters}, {}
        if name := calls.twin_of(signature.name):
            kind, _, method = name.partition(".")
            twin = by_name[getattr(getattr(pytest_flux, kind), method)]
            theirs = {each.name: each for each in twin.parameters}
            check.agree(signature.name, check.outcome(twin), check.outcome(signature))
        for each in ours.keys() | theirs.keys():
            if not is_exempt("twin", f"{signature.name}.{each}"):
                check.agree(f"{signature.name}.{each}", ours.get(each), theirs.get(each))
    check_jobs(check)
    check_rights(check)
    check.finish()


def check_jobs(check):
    """Compare every member of AsyncJob that changes nothing, for jobs that the instance knows in different ways."""
    w = check.world
    purged, failed = w.flux.submit(["echo", "a"]), w.flux.submit(["false"])
    batch = w.flux.job(w.flux.run("flux batch -n1 --wrap flux run echo b", check=True).stdout.strip())
    for job in purged, failed, batch:
        job.wait()
    w.flux.run(["flux", "job", "purge", "--force", str(purged)], check=True)
    arguments = {"wait_event": ["finish"], "wait_job": [1]}
    for label, job in {"purged": purged, "failed": failed, "inner": batch.jobs[0]}.items():
        twin = w.async_flux.job(job)
        facts = twin == w.async_flux.job(job), twin == job, int(twin), hash(twin), str(twin)
        check.agree(f"{label} job", (True, True, int(job), hash(job), str(job)), facts)
        for name in vars(pytest_flux.AsyncJob).keys() - {"cancel", "kill"}:
            if not name.startswith("_"):
                outcomes = [ask(w, each, name, arguments.get(name, ())) for each in (twin, job)]
                check.agree(f"{name} of the {label} job", *outcomes)


def ask(w, job, name, arguments):
    try:
        value = getattr(job, name)
        if callable(value):
            value = value(*arguments)
        return calls.plain(w, w.wait(value) if inspect.iscoroutine(value) else value)
    except pytest_flux.PytestFluxError as error:
        return Raised(f"{type(error).__name__}: {error}")


def check_rights(check):
    async def ping():
        async with pytest_flux.AsyncFlux(check.world.flux.uri) as client:
            return await client.rpc("broker.ping", {})

    with pytest.MonkeyPatch.context() as patch, check.world.of_call:
        patch.setenv("FLUX_HANDLE_USERID", "4242")
        patch.setenv("FLUX_HANDLE_ROLEMASK", "0x2")
        answers = check.world.wait(ping()), check.world.connect().rpc("broker.ping", {}).get()
    check.agree("credentials", *((each["userid"], each["rolemask"]) for each in answers))


def test_each_exception_is_needed():
    names = [f"{signature.name}.{each.name}" for signature in SIGNATURES for each in signature.parameters]
    names += [f"AsyncFlux.{each}" for each in ("rpc.timeout", "rpc.streaming", "post.nodeid", "post.flags")]
    names += ["AsyncFluxInstance.rpc.timeout"]
    patterns = [each for rule in EXCEPTIONS.values() for key in rule for each in key.split()]
    assert [each for each in patterns if not fnmatch.filter(names, each)] == []
