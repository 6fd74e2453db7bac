"""What is ours alone: the place on PYTHONPATH, the version, functions that are missing, what a lost broker does."""

from __future__ import annotations

import gc
import inspect
import os
import re
import subprocess
import sys
import warnings
import weakref
from importlib import metadata
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import bindings
from pytest_flux.embedded.bindings import library
from pytest_flux.embedded.bindings.core import PARTS
from pytest_flux.embedded.bindings.dispatch import MessageHandler, dispatch_of
from pytest_flux.embedded.bindings.ffi import NULL, Argument, Handle, ctype, ffi, function_type
from pytest_flux.embedded.bindings.opening import open_handle
from pytest_flux.embedded.bindings.reactor import Reactor, TimerWatcher
from pytest_flux.embedded.bindings.wire import Wire
from pytest_flux.environment import python_path
from pytest_flux.environment.bindings_remedy import install_command
from pytest_flux.protocol.message import REQUEST
from pytest_flux.protocol.release import FOLLOWED
from tests.embedded.bindings.sides import instance_of, our_client


def test_the_bindings_directory_on_pythonpath_is_enough_to_import_them(flux_python: str, tmp_path: Path) -> None:
    """Python imports ``_flux`` and ``pytest_flux`` without site-packages, and ``sys.path`` stays unchanged."""
    script = (
        "import sys; before = list(sys.path)\n"
        "import _flux._core, _flux._hostlist, _flux._idset, _flux._resourcecount, _flux._security, pytest_flux\n"
        "assert sys.path == before, sys.path\n"
        "print(pytest_flux.__file__, _flux._core.lib.flux_core_version_string())\n"
    )
    environ = {**os.environ, "PYTHONPATH": bindings.directory()}
    done = subprocess.run(
        [sys.executable, "-S", "-c", script], env=environ, cwd=tmp_path, capture_output=True, text=True, check=True
    )
    assert done.stdout.rsplit(maxsplit=1) == [os.path.abspath(pytest_flux.__file__), f"b'{FOLLOWED}'"]


@pytest.mark.parametrize("version", ["0.75.0", "0.9", None])
def test_an_old_version_is_refused(monkeypatch: pytest.MonkeyPatch, version: str | None) -> None:
    def versions(name: str) -> str:
        if version is None:
            raise metadata.PackageNotFoundError(name)
        return version

    monkeypatch.setattr(metadata, "version", versions)
    way = install_command() if version is None else "pip install 'flux-python>=0.82'"
    with pytest.raises(ImportError, match=re.escape(way)) as caught:
        bindings.check()
    assert (version or "is not installed") in str(caught.value)


@pytest.mark.parametrize(("version", "warnings_given"), [("0.82.0", 0), ("0.88.1", 0), ("0.880", 1), ("1.0", 1)])
def test_newer_versions_get_one_warning(monkeypatch: pytest.MonkeyPatch, version: str, warnings_given: int) -> None:
    monkeypatch.setattr(metadata, "version", lambda name: version)
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        assert [bindings.check(), bindings.check()] == [version] * 2
    assert len(warned) == warnings_given
    assert all(f"flux-python {version} is newer" in str(warning.message) for warning in warned)


def test_the_warning_of_a_newer_version_is_never_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata, "version", lambda name: "0.999")
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert bindings.check() == "0.999"


NEWER = """
from importlib import metadata
metadata.version = lambda name: "0.99.0"
import flux
from pytest_flux.embedded.bindings import library
read = library.read_header
library.read_header = lambda name: read(name) + "int flux_brand_new (flux_t *h, int x);"
handle = flux.Flux("loop://")
try:
    handle.brand_new(1)
except NotImplementedError as error:
    print(error)
"""


@pytest.mark.slow
def test_a_function_of_a_newer_version_is_named_when_it_is_called() -> None:
    environ = {**os.environ, "PYTHONPATH": bindings.directory()}
    done = subprocess.run([sys.executable, "-c", NEWER], env=environ, capture_output=True, text=True, check=False)
    assert done.stdout.startswith("flux_brand_new() of flux-core 0.99.0 is not implemented by pytest-flux"), (
        done.stderr
    )
    assert "upgrade pytest-flux" in done.stdout


@pytest.mark.slow
def test_a_missing_function_says_so_when_it_is_called() -> None:
    script = (
        "import flux\nhandle = flux.Flux('loop://')\n"
        "from _flux._core import ffi, lib\nassert lib.flux_plugin_create\n"
        "for call in (lambda: lib.flux_plugin_create(), lambda: handle.flux_stats_count(b'x', 1)):\n"
        "    try: call()\n"
        "    except NotImplementedError as error: print(error)\n"
        "assert not hasattr(lib, 'flux_nonsense')\n"
    )
    environ = {**os.environ, "PYTHONPATH": bindings.directory()}
    done = subprocess.run([sys.executable, "-c", script], env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    first, second = done.stdout.splitlines()
    assert re.match(r"flux_plugin_create\(\) of flux-core [\d.]+ is not implemented by pytest-flux \(plugins", first)
    assert second.startswith("flux_stats_count() of flux-core ")


def _headers() -> list[tuple[library.Library, str]]:
    root = Path(python_path.find_library(os.environ))
    files = [file for place in ("src", "_flux") for file in (root / place).glob("*_preproc.h")]
    texts = {file.name: file.read_text(encoding="utf-8") for file in files}
    names = {
        "_core": library.core,
        "_hostlist": library.hostlist,
        "_idset": library.idset,
        "_security": library.security,
    }
    return [(lib, texts[f"{name}_preproc.h"]) for name, lib in names.items()]


def _declared_functions(declarations: str) -> list[str]:
    """The names of all functions in C declarations, in their order."""
    return list(dict.fromkeys(re.findall(r"\b((?:flux|hostlist|idset)_\w+) *\([^;{}]*?\) *;", declarations)))


@pytest.mark.slow
def test_function_signatures_match_the_c_headers() -> None:
    """flux-python's wrappers use the signatures to recognize pointer arguments and error return values."""
    assert PARTS
    compared = 0
    for lib, declarations in _headers():
        for name in _declared_functions(declarations):
            ours = vars(lib).get(name)
            expected = library.find_signature(declarations, name)
            if ours is None or expected is None:
                continue
            compared += 1
            assert _kinds(ours.signature) == _kinds(expected), name
            taken = inspect.unwrap(ours).__code__.co_argcount
            assert len(function_type(ours.signature).args) == taken, name
    assert compared > 200


def _kinds(signature: str) -> tuple[list[str], bool, str | None]:
    """What matters of a signature. Callbacks are pointers to functions in C, and so they are here."""
    found = function_type(signature)
    kinds = []
    for argument in found.args:
        pointer = argument.kind == "pointer" or re.search(r"_f \**$|_f$", argument.cname)
        kinds.append("pointer" if pointer else "value")
    result = found.result.cname if found.result is not None else None
    return kinds, found.ellipsis, result


def test_every_function_names_its_manual_page() -> None:
    for lib in (library.core, library.hostlist, library.idset, library.security):
        for name, function in vars(lib).items():
            is_function = name.startswith(("flux_", "hostlist_", "idset_")) and function.__name__ == name
            if is_function and function.__module__ != "pytest_flux.embedded.bindings.library":
                assert re.search(r"\w\([0-9]\)|\w\.h\b", function.__doc__ or ""), name


def test_there_is_a_reason_for_everything_that_is_missing() -> None:
    for _, declarations in _headers():
        for name in _declared_functions(declarations):
            assert library.reason(name)


def test_handles_are_held_weakly() -> None:
    handle = ffi.new_handle(["x"])
    argument = Argument(handle)
    assert ffi.from_handle(argument.get()) == ["x"]
    del handle
    assert argument.get() is None
    assert Argument(NULL).get() is NULL


def test_ffi_imitates_c_values_and_types() -> None:
    assert ffi.new("char *[1]") == [NULL]
    assert ffi.new("double[1]") == [0.0]
    assert ffi.string(b"text\0rest") == b"text"
    assert ffi.string(ffi.new("char[]", b"text"), 2) == b"te"
    assert len(ffi.new("char[]", 7)) == 7
    match = ffi.new("struct flux_match *", {"typemask": 3})[0]
    assert (match.typemask, match.matchtag, match.topic_glob) == (3, 0, NULL)
    assert ffi.new("flux_error_t[1]")[0].text == b"\0"
    assert ffi.typeof("const char *") is ffi.typeof("char*") is ctype("char *")
    assert not NULL
    for wrong in (lambda: ffi.new("char[]", NULL), lambda: ffi.typeof(5), lambda: ffi.new("int")):
        with pytest.raises(TypeError):
            wrong()
    with pytest.raises(RuntimeError):
        ffi.string(NULL)
    with pytest.raises(SystemError):
        ffi.from_handle(NULL)
    assert isinstance(ffi.new_handle(1), Handle)


def test_stopped_timers_are_freed_before_their_deadline() -> None:
    """Otherwise a program that sets a one-hour timeout for each request would accumulate stopped timers."""
    reactor = Reactor()
    TimerWatcher(reactor, 0.0, 1.0, NULL, NULL).start()
    stopped = []
    for _ in range(1000):
        timer = TimerWatcher(reactor, 3600.0, 0.0, NULL, NULL)
        timer.start()
        timer.stop()
        stopped.append(weakref.ref(timer))
    assert sum(timer() is not None for timer in stopped) < 50


def test_destroying_message_handlers_unregisters_their_topic() -> None:
    """Otherwise a service that registers one topic per job would leak memory."""
    handle = open_handle("loop://")
    match = ffi.new("struct flux_match *", {"typemask": REQUEST, "topic_glob": b"job.1"})
    handlers = [MessageHandler(handle, match, print, NULL) for _ in range(2)]
    for handler in handlers:
        assert list(dispatch_of(handle).methods) == ["job.1"]
        handler.destroy()
        handler.destroy()
    assert not dispatch_of(handle).methods


_WAITS = """
import os
import flux, flux.job
handle = flux.Flux()
jobspec = flux.job.JobspecV1.from_command(["true"])
jobspec.environment, jobspec.cwd = {"PATH": os.environ["PATH"]}, "/"
jobid = flux.job.submit(handle, jobspec, waitable=True)
flux.job.wait(handle, jobid)
handle.event_subscribe("kept")
handle.event_send("kept.one")
for _ in range(100):
    flux.job.event_wait(handle, jobid, "submit")
print(len(handle.handle.wire.messages) < 100, handle.event_recv().topic)
"""


@pytest.mark.slow
def test_a_handle_in_a_cycle_closes_without_a_warning() -> None:
    # The order in which the garbage collector takes a handle and its socket differs between versions of Python.
    with instance_of("embedded") as instance, warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        cycle: list[object] = [Wire(instance.uri)]
        cycle.append(cycle)
        del cycle
        gc.collect()
    assert [str(warning.message) for warning in warned if warning.category is ResourceWarning] == []


@pytest.mark.slow
def test_unread_responses_do_not_accumulate_in_a_handle() -> None:
    """Each ``event_wait()`` call abandons the rest of the eventlog stream. Unread events must still be kept."""
    with instance_of("embedded") as instance:
        assert our_client().run(instance, "-c", _WAITS).stdout == "True kept.one\n"


@pytest.mark.slow
def test_the_time_left_is_by_the_clock_of_the_instance() -> None:
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        job = instance.submit(["sleep", "inf"], time_limit="3h")
        job.wait_event("start")
        instance.clock.advance("1h")
        script = f"import os; os.environ['FLUX_JOB_ID'] = '{job.id}'; import flux.job; print(flux.job.timeleft())"
        assert our_client().run(instance, "-c", script).stdout == "7200.0\n"


_LOST = """
import errno, os, signal, sys
import flux
handle = flux.Flux()
lookup = {"key": "nosuch", "namespace": "primary", "flags": 8}
waiting = [handle.rpc("kvs-watch.lookup", lookup) for _ in range(3)]
waiting[0].then(print)
print("ready", flush=True)
sys.stdin.readline()
ask = lambda: handle.rpc("attr.get", {"name": "size"})
for call in (waiting[1].get, waiting[1].get, ask, handle.event_recv, handle.reactor_run):
    try:
        print(call())
    except OSError as error:
        assert error.strerror, error
        print(errno.errorcode[error.errno], flush=True)
"""


@pytest.mark.slow
def test_a_broker_that_dies_ends_what_waits_for_it() -> None:
    client = our_client()
    with instance_of("embedded") as instance:
        environ = {**os.environ, "FLUX_URI": instance.uri, "PYTHONPATH": client.path}
        process = subprocess.Popen(
            [client.python, "-c", _LOST],
            env=environ,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
    # The instance is gone.
    stdout, stderr = process.communicate("\n", timeout=60)
    lines = stdout.splitlines()
    assert len(lines) == 5, stderr
    assert set(lines[:-1]) <= {"ECONNRESET", "EPIPE"}, lines
    # The reactor says it as flux-core's does.
    assert lines[-1] == "-1"


@pytest.mark.slow
def test_submitted_jobs_can_import_flux() -> None:
    """Jobs inherit the environment of the test process, which was not set up for the instance."""
    with instance_of("embedded") as instance:
        job = instance.submit([sys.executable, "-c", "import flux; print(flux.Flux().attr_get('size'))"])
        assert job.output().stdout == f"{instance.size}\n".encode()
