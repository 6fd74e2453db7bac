"""The newest pytest has every private name that we use. A fallback would hide the loss of one from other tests.

Each function of ``pytest_private`` is called by a test whose assertion its fallback cannot satisfy.
"""

import inspect
import logging
from pathlib import Path
from types import SimpleNamespace

import pytest

from pytest_flux.plugin.session import pytest_private as private


@pytest.fixture
def kept_request(request):
    return request


@pytest.fixture
def outer(kept_request):
    pass


@pytest.fixture
def item(pytester):
    """A test that is not running, so that we may change it."""
    [collected] = pytester.getitems("class TestIt:\n    def test_it(self): pass")
    return collected


@pytest.fixture(autouse=True)
def _without_other_plugins(monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")


def test_every_function_has_a_test():
    functions = inspect.getmembers(private, inspect.isfunction)
    names = [name for name, each in functions if each.__module__ == private.__name__ and not name.startswith("_")]
    source = Path(__file__).read_text()
    assert [name for name in names if f"private.{name}(" not in source] == []


def test_has_session_started(pytestconfig):
    assert private.has_session_started(pytestconfig)


def test_early_options(pytester):
    config = pytester.parseconfig("first")
    private.add_early_path(config, "second")
    assert private.early_options(config).file_or_dir == private.early_paths(config) == ["first", "second"]
    assert private.unknown_options(config, ["-x", "--data", "first"]) == ["--data"]


@pytest.mark.slow
def test_stop_after_test(pytester):
    class Plugin:
        def pytest_runtest_call(self, item):
            private.stop_after_test(item.session, "on purpose")

    pytester.makepyfile("def test_first(): pass\ndef test_second(): pass")
    pytester.inline_run(plugins=[Plugin()]).assertoutcome(passed=1)


@pytest.mark.slow
def test_exit_status(pytester):
    class Plugin:
        def pytest_runtestloop(self, session):
            private.fail_session(session, "on purpose")

        def pytest_sessionfinish(self, session):
            private.set_exit_status(session, private.exit_status(session) + 40)

    result = pytester.runpytest_inprocess(plugins=[Plugin()])
    assert result.ret == 41
    result.stdout.fnmatch_lines(["*! on purpose !*"])


@pytest.fixture(params=[pytest.param(1, marks=pytest.mark.filterwarnings("error"))])
def number(request):
    return request.param


def test_the_parts_of_a_definition(request, number):
    definition = private.definition_of(request.node, "number")
    assert private.name_of(definition) == private.function_of(definition).__name__ == "number"
    assert private.module_of(definition) == __name__
    assert private.arguments_of(definition) == ("request",)
    assert len(private.fixture_parameters(definition)) == 1
    assert private.parameters_of(request.node) == {"number": 1}
    assert [each.name for each in private.parameter_markers(request.node)] == ["filterwarnings"]


def test_is_set_up(request):
    definition = private.definition_of(request.node, "outer")
    assert not private.is_set_up(request.node, definition)
    request.getfixturevalue("outer")
    assert private.is_set_up(request.node, definition)


@pytest.mark.slow
def test_changes_to_a_report(pytester):
    run = pytester.inline_runsource("""
        import pytest

        @pytest.mark.xfail(reason="known bug")
        def test_func():
            __tracebackhide__ = True
            raise ValueError("first\\nsecond")
    """)
    _, report, _ = run.getreports("pytest_runtest_logreport")
    assert "--full-trace" in report.longreprtext
    assert "known bug" in vars(report).values()
    private.shorten_summary(report)
    private.remove_traceback_note(report)
    private.forget_xfail(report)
    assert report.longrepr.reprcrash.message == "ValueError: first"
    assert "--full-trace" not in report.longreprtext
    assert "known bug" not in vars(report).values()


@pytest.mark.slow
def test_remove_variables(pytester):
    source = """
        def test_func(word="".join("ab")):
            other = word * 2
            raise ValueError
    """
    _, report, _ = pytester.inline_runsource(source, "--showlocals").getreports("pytest_runtest_logreport")
    assert "'abab'" in report.longreprtext
    private.remove_variables(report, locals_in=lambda _: True, arguments_in=lambda _: False)
    assert "'abab'" not in report.longreprtext
    assert "word = 'ab'" in report.longreprtext
    private.remove_variables(report, locals_in=lambda _: True, arguments_in=lambda _: True)
    assert "word = 'ab'" not in report.longreprtext


@pytest.mark.slow
def test_doctest_globals(pytester):
    [item], _ = pytester.inline_genitems(pytester.maketxtfile(">>> pass"))
    assert private.doctest_globals(item)["__name__"] == "__main__"


def test_raw_ini(pytester):
    pytester.makeini("[pytest]\nxfail_strict = perhaps")
    assert private.raw_ini(pytester.parseconfig(), "xfail_strict") == "perhaps"


def test_tmp_path_factory(pytestconfig, tmp_path_factory):
    assert private.tmp_path_factory(pytestconfig) is tmp_path_factory


def test_requested_fixtures(request):
    request.getfixturevalue("outer")
    assert "outer" in private.requested_fixtures(request.node)


def test_fixture_definitions(request, outer):
    assert "outer" in [each.argname for each in private.fixture_definitions(request.node)]


def test_is_of_plugin(request, outer, tmp_path):
    answers = {each.argname: private.is_of_plugin(each) for each in private.fixture_definitions(request.node)}
    assert (answers["tmp_path"], answers["outer"]) == (True, False)


def test_watch_lookups(request, monkeypatch):
    assert hasattr(pytest.FixtureRequest, "_get_active_fixturedef")
    names = []
    with monkeypatch.context() as patch:
        patch.setattr(request.config, "add_cleanup", request.addfinalizer)
        private.watch_lookups(request.config, lambda _, name: names.append(name))
    request.getfixturevalue("outer")
    assert "kept_request" in names


def test_repeat_lookup(request):
    private.repeat_lookup(request.node, request, "outer")
    assert "outer" not in request.fixturenames
    private.repeat_lookup(request.node, object(), "outer")
    assert "outer" in request.fixturenames


def test_set_argument(request):
    definition = private.definition_of(request.node, "outer")
    private.set_argument(definition, "kept_request", is_requested=False)
    try:
        with pytest.raises(TypeError, match="kept_request"):
            request.getfixturevalue("outer")
    finally:
        private.set_argument(definition, "kept_request", is_requested=True)


def test_definitions_of(request):
    assert [each.argname for each in private.definitions_of(request.node, "outer")] == ["outer"]


def test_definition_of(request, kept_request):
    for name in ("kept_request", "outer"):
        assert private.definition_of(request.node, name).argname == name


def test_failure_text():
    longrepr = private.failure_text("test_it.py", 1, "first\nsecond")
    assert longrepr.reprcrash.message == "first"
    assert "first\nsecond" in str(longrepr)


@pytest.mark.slow
def test_adding_junit_output(pytester):
    class Plugin:
        def pytest_configure(self, config):
            self.config = config

        @pytest.hookimpl(wrapper=True)
        def pytest_runtest_logreport(self, report):
            with private.adding_junit_output(self.config, report, f"{report.when}\0"):
                return (yield)

    pytester.makepyfile("def test_it(): pass")
    pytester.inline_run("--junitxml=report.xml", plugins=[Plugin()])
    for when in ("call", "teardown"):
        assert f"<system-out>{when}#x00" in (pytester.path / "report.xml").read_text()


@pytest.mark.slow
def test_collection(pytester):
    pytester.makeini("[pytest]\npython_classes = Check")
    module = pytester.getmodulecol("1 / 0")
    assert private.is_test_name(module, "CheckIt")
    assert (
        private.collection_error(module.ihook.pytest_make_collect_report(collector=module)).type is ZeroDivisionError
    )


def test_is_phase():
    phases = [each.function for each in inspect.stack(0) if private.is_phase(each.frame)]
    assert phases == ["pytest_runtest_call"]


def test_failed_subtests(pytestconfig):
    assert private.failed_subtests(pytestconfig) is private.failed_subtests(pytestconfig)


@pytest.mark.slow
def test_run_state(item):
    item.stash[key := pytest.StashKey()] = "value"
    item.add_report_section("call", "stdout", "text")
    stash, sections = private.run_state(item)
    assert (stash[key], sections) == ("value", [("call", "stdout", "text")])


@pytest.mark.slow
def test_renew(item):
    request, instance = item._request, item.obj.__self__
    private.renew(item)
    assert item._request is not request
    assert item.obj.__self__ is not instance


def test_log_records(pytestconfig):
    logging.getLogger(__name__).error("logged")
    assert private.log_records(pytestconfig)[-1].msg == "logged"


def test_finish_fixture(request, kept_request):
    calls = []
    kept_request.addfinalizer(lambda: calls.append("finalizer"))
    private.finish_fixture(private.definition_of(request.node, "kept_request"), kept_request)
    assert calls == ["finalizer"]


@pytest.fixture
def wrapped(request):
    calls = []
    private.wrap_finalizers(request, lambda finalizer: (calls.append("wrapper"), finalizer()))
    yield SimpleNamespace(request=request, calls=calls)
    calls.append("teardown")


def test_wrap_finalizers(request, wrapped):
    private.finish_fixture(private.definition_of(request.node, "wrapped"), wrapped.request)
    assert wrapped.calls[-2:] == ["wrapper", "teardown"]


def test_wrapping_hooks(request):
    with private.wrapping_hooks(request.session, lambda _: "wrapped"):
        assert request.node.ihook == "wrapped"


@pytest.mark.slow
def test_reporting_for(pytester):
    pytest.importorskip("xdist")
    pytester.makepyfile("""
        import pytest
        from pytest_flux.plugin.session import pytest_private as private

        def test_first():
            pass

        def test_second(request):
            first = request.session.items[0]
            report = pytest.TestReport(first.nodeid, first.location, {}, "failed", "late", "teardown")
            with private.reporting_for(first):
                first.ihook.pytest_runtest_logreport(report=report)
    """)
    pytester.runpytest_subprocess("-p", "xdist.plugin", "-n1").assert_outcomes(passed=2, errors=1)


@pytest.mark.slow
def test_workers(pytester):
    pytest.importorskip("xdist")
    pytester.makepyfile("def test_it(): pass")
    pytester.makeconftest("""
        from pytest_flux.plugin.session import pytest_private as private

        senders = set()

        def pytest_collection_finish(session):
            private.worker_output(session.config)["grouping"] = private.is_grouping(session.config)

        def pytest_runtest_logreport(report):
            senders.add(private.worker_of(report))

        def pytest_testnodedown(node):
            assert senders == {node}
            assert private.has_workers(node.config)
            assert private.gateway_of(node) in private.gateway_group(node.config)
            assert node.config.pluginmanager.get_plugin("dsession")._max_worker_restart
            private.stop_workers(node.config)
            print("grouping:", private.worker_output(node)["grouping"])
    """)
    result = pytester.runpytest_subprocess("-p", "xdist.plugin", "-n1", "--dist=loadgroup")
    assert result.ret == 0
    result.stdout.fnmatch_lines(["*grouping: True"])


@pytest.mark.usefixtures("recwarn")
def test_the_fixtures_that_a_test_names_itself(request, tmpdir):
    assert list(private.argument_fixtures(request.node)) == ["request", "tmpdir"]
    assert [private.argument_value(request.node, name) for name in ("tmpdir", "recwarn")] == [tmpdir, None]
    assert {"recwarn", "tmpdir"} <= set(private.direct_fixtures(request.node)) < set(request.fixturenames)
