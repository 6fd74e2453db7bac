"""Private names of pytest are used in one module, which survives their removal."""

import re
import sys
from pathlib import Path
from types import SimpleNamespace

from pytest_flux.plugin.session import pytest_private

UNDOCUMENTED = {
    *("argname", "argnames", "cached_result", "finish", "func", "params"),  # fixtures
    *("callspec", "classnamefilter", "dtest", "funcargs", "funcnamefilter"),  # nodes
    *("node_reporter", "node_reporters_ordered", "to_xml"),  # the JUnit writer
    *("Failed", "exitstatus", "gethookproxy", "shouldfail", "shouldstop", "testsfailed"),  # the session
    *("file_or_dir", "inicfg", "known_args_namespace"),  # the configuration
    *("extraline", "report_handler", "reprcrash", "reprtraceback", "verbosity", "wasxfail"),  # reports
    *("reprentries", "reprfileloc", "reprfuncargs", "reprlocals"),  # tracebacks
    *("dsession", "gateway", "item_index", "loadgroup", "nodemanager", "triggershutdown", "workeroutput"),  # xdist
}
ALLOWED = {
    ("site.py", "params"),  # the topic of a request to Fluxion
    ("interface.py", "known_args_namespace"),  # runs while the plugin is unused
    ("guarded_calls.py", "argnames"),  # documented for pluggy's HookImpl
    *(("declarations.py", "params"), ("marker_order.py", "argnames")),  # documented keyword arguments
    ("suite_scan.py", "func"),  # of ast.Call
    ("threads.py", "func"),  # of functools.partial
    ("worker_job.py", "finish"),  # an event of a job
}
PRIVATE = re.compile(r"""\b_pytest\b|(?<!self)(?<!pytest_flux)(?<!super\(\))\._[a-z]\w*|(?<!self, )"_[a-z]\w*""")
OF_OTHERS = {
    *("._asdict", "._replace", "._getframe", "._current_frames", '"_execute_child'),  # the standard library
    '"_processes',  # ProcessPoolExecutor
    *("._args", "._target", "._handle_workers", '"_pool'),  # multiprocessing.Pool and its threads
    *('"_register_atexit', '"_threading_atexits', "._run_exitfuncs", "._exit"),  # Python's exit
    "._base",  # a module of concurrent.futures
    "._register",  # execnet's Group
    *("._partial_result", "._current", "._flux_precedes_tests"),  # our own
    *("._enclosing", "._inputs", "._lookup", "._sibling", "._source", "._system"),  # our Job and Program
    *("._final", "._errors", "._take_errors"),  # likewise
    *("._created", "._earlier_histories", "._lifecycle", "._launches", "._listing", "._owners"),  # likewise
    *("._directory", "._new_jobs", "._on_use"),  # likewise, and our FluxInstance
    *("._entered", "._is_owner"),  # likewise
    "._add",  # our Faults
    '"_findings',  # our JobFailed
    *('"_active', '"_asyncio', "._exception", "._fileobj2output", "._popen"),  # futures and child processes
    '"_path',  # the suffix of some broker attributes
}
"""Matches that are not names of pytest."""


def test_no_other_module_uses_private_names():
    own = Path(pytest_private.__file__)
    found = {(path.name, name) for path in own.parents[1].rglob("*.py") for name in PRIVATE.findall(path.read_text())}
    assert {file for file, name in found if name not in OF_OTHERS} == {own.name}


def test_no_other_module_uses_undocumented_names():
    own = Path(pytest_private.__file__)
    paths = [path for path in own.parents[1].rglob("*.py") if path != own]
    found = {(path.name, name) for path in paths for name in re.findall(r'(?:\.|"(?=\w+"))(\w+)', path.read_text())}
    assert {(file, name) for file, name in found if name in UNDOCUMENTED} == ALLOWED


def test_a_fixture_is_known_to_be_set_up_without_its_cached_result(request, tmp_path, monkeypatch):
    definitions = [pytest_private.definition_of(request.node, name) for name in ("tmp_path", "recwarn")]
    with monkeypatch.context() as patch:
        for each in definitions:
            patch.delattr(each, "cached_result", raising=False)
        assert [pytest_private.is_set_up(request.node, each) for each in definitions] == [True, False]


def test_the_fallbacks_for_missing_attributes():
    item = SimpleNamespace(fixturenames=["a"], stash=object())
    config = SimpleNamespace(getoption={}.get, pluginmanager=SimpleNamespace(get_plugin={}.get))
    pytest_private.renew(item)
    pytest_private.repeat_lookup(item, object(), "a")
    pytest_private.set_argument(object(), "a", is_requested=True)
    pytest_private.add_early_path(config, "tests")
    pytest_private.shorten_summary(object())
    pytest_private.remove_traceback_note(object())
    assert pytest_private.is_test_name(object(), "test_it")
    assert pytest_private.is_set_up(item, object())
    assert pytest_private.requested_fixtures(item) == ["a"]
    assert pytest_private.direct_fixtures(item) == pytest_private.argument_fixtures(item) == ["a"]
    assert pytest_private.argument_value(item, "a") is None
    assert pytest_private.unknown_options(config, ["--data"]) == []
    assert pytest_private.fixture_definitions(item) == []
    assert pytest_private.definition_of(item, "a") is None
    assert pytest_private.run_state(item) == [{}, []]
    assert pytest_private.raw_ini(config, "flux_size") is None
    assert pytest_private.tmp_path_factory(config) is None
    assert not pytest_private.has_session_started(config)


def test_the_fallbacks_for_missing_modules(pytestconfig, monkeypatch):
    with monkeypatch.context() as patch:
        for name in ("_code.code", "junitxml", "subtests"):
            patch.setitem(sys.modules, f"_pytest.{name}", None)
        assert pytest_private.failure_text("test_it.py", 1, "text") == "text"
        with pytest_private.adding_junit_output(pytestconfig, None, "text"):
            pass
        assert pytest_private.failed_subtests(pytestconfig) == {}
