"""The private and undocumented names of pytest and pytest-xdist, each with a fallback or the reason for having none.

``tests/plugin/session/test_pytest_private.py`` rejects uses in other modules. An unused plugin does not import this
module, so ``activation.py`` reads the early options itself.

We treat these as public, although the API reference omits them: the output methods of ``pytest.TerminalReporter``,
and the attributes ``obj``, ``fixturenames``, ``items`` and ``workerinput``, which the manuals' examples use.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from types import FrameType
from typing import Any, NoReturn

import pytest


def has_session_started(config: pytest.Config) -> bool:
    """Whether ``pytest_sessionstart`` is over, which pytest does not tell a late plugin. Fallback: False."""
    return hasattr(config.pluginmanager.get_plugin("session"), "_fixturemanager")


def early_options(config: pytest.Config) -> Namespace:
    """The options before the conftests are imported. No fallback: conftests could run with the wrong Flux."""
    return config.known_args_namespace


def early_paths(config: pytest.Config) -> list[str]:
    """The paths and node ids on the command line, before the conftests are imported. Fallback: none."""
    return list(getattr(early_options(config), "file_or_dir", ()))


def unknown_options(config: pytest.Config, args: list[str]) -> list[str]:
    """The options on a command line that no plugin has added so far. Fallback: none, so values count as paths."""
    with suppress(AttributeError):
        return list(config._parser.parse_known_and_unknown_args(args)[1])
    return []


def add_early_path(config: pytest.Config, path: str) -> None:
    """Add a path in which pytest looks for the first conftests. Fallback: it finds them during collection."""
    with suppress(AttributeError):
        early_options(config).file_or_dir.append(path)


def exit_status(session: pytest.Session, default: int = 0) -> int:
    """The status, including the changes of other plugins. Fallback, as for ``pytester.getitem()``: ``default``."""
    return getattr(session, "exitstatus", default)


def set_exit_status(session: pytest.Session, status: int) -> None:
    """Change the status in ``pytest_sessionfinish``. No fallback: ``pytest.exit()`` would skip other hooks."""
    session.exitstatus = status


def stop_after_test(session: pytest.Session, reason: str) -> None:
    """End the run after the current test, as ``--maxfail`` does. Fallback: the remaining tests run."""
    session.shouldfail = reason


def fail_session(session: pytest.Session, reason: str) -> NoReturn:
    """End the run as ``--maxfail`` does. No fallback: an AttributeError fails the run too."""
    stop_after_test(session, reason)
    raise session.Failed(reason)


def raw_ini(config: pytest.Config, name: str) -> object:
    """A setting that ``getini()`` rejects, as it was written, for an error that shows it. Fallback: None."""
    return getattr(vars(config).get("_inicfg", {}).get(name), "value", None)


def tmp_path_factory(config: pytest.Config) -> pytest.TempPathFactory | None:
    """The fixture's value, for xdist's controller, which has no fixtures. Fallback: None, so nothing is shared."""
    return getattr(config, "_tmp_path_factory", None)


def requested_fixtures(item: pytest.Item) -> Sequence[str]:
    """A test's fixtures, including those of ``getfixturevalue()`` so far. Fallback: only the declared ones."""
    # After Ctrl-C, pytest has already replaced the request with False.
    return getattr(getattr(item, "_request", None) or item, "fixturenames", ())


def direct_fixtures(item: pytest.Item) -> Sequence[str]:
    """A test's arguments, autouse fixtures and ``usefixtures``. Fallback: all its fixtures."""
    info = getattr(item, "_fixtureinfo", None)
    declared = getattr(item, "fixturenames", ())
    return getattr(info, "initialnames", declared)


def argument_fixtures(item: pytest.Item) -> Sequence[str]:
    """The fixtures that are arguments of the test function. Fallback: all its direct fixtures."""
    return getattr(getattr(item, "_fixtureinfo", None), "argnames", direct_fixtures(item))


def argument_value(item: pytest.Item, name: str) -> object:
    """The value of an argument of the test function; None if it has no such argument. Fallback: None."""
    return getattr(item, "funcargs", {}).get(name) if name in argument_fixtures(item) else None


def fixture_definitions(item: pytest.Item) -> list[pytest.FixtureDef[object]]:
    """The definitions of a test's fixtures, which hooks see only once they are set up. Fallback: none."""
    by_name = getattr(getattr(item, "_fixtureinfo", None), "name2fixturedefs", {})
    return [each for definitions in by_name.values() for each in definitions]


def is_set_up(item: pytest.Item, definition: object) -> bool:
    """Whether a function-scoped fixture of the running test is set up. Fallback: True, so the caller checks more."""
    if hasattr(definition, "cached_result"):
        return definition.cached_result is not None
    active = getattr(getattr(item, "_request", None), "_fixture_defs", None)
    return active is None or definition in active.values()


def name_of(definition: pytest.FixtureDef[object]) -> str:
    """The name of a fixture. No fallback: a test could get the instance of a fixture that it overrides."""
    return definition.argname


def arguments_of(definition: pytest.FixtureDef[object]) -> Sequence[str]:
    """The names that a fixture requests. No fallback: it could outlive the instance that it uses."""
    return definition.argnames


def function_of(definition: pytest.FixtureDef[object]) -> Callable[..., object]:
    """The function of a fixture. No fallback: nothing else identifies our fixtures and their settings."""
    return definition.func


def module_of(definition: pytest.FixtureDef[object]) -> str:
    """The name of the module that defines a fixture."""
    return str(getattr(function_of(definition), "__module__", ""))


def fixture_parameters(definition: pytest.FixtureDef[object]) -> Sequence[object]:
    """The ``params`` of a fixture. No fallback: the wrong one of their markers could take precedence."""
    return definition.params or ()


def parameters_of(node: object) -> dict[str, object]:
    """The parameters of a test and of its fixtures, by name. Fallback, as for a test without any: empty."""
    return getattr(getattr(node, "callspec", None), "params", {})


def parameter_markers(node: object) -> Sequence[pytest.Mark]:
    """The markers that a test has from ``pytest.param()``. Fallback, as for a test without parameters: none."""
    return getattr(getattr(node, "callspec", None), "marks", ())


def is_of_plugin(definition: pytest.FixtureDef[object]) -> bool:
    """Whether a fixture is defined by pytest itself, or by a module that is named like a plugin."""
    return module_of(definition).startswith(("_pytest", "pytest_"))


def watch_lookups(config: pytest.Config, before: Callable[[pytest.FixtureRequest, str], None]) -> None:
    """Call ``before`` whenever a fixture is requested. No hook is called for a cached one.

    Fallback: only for ``getfixturevalue()`` itself, not for the arguments of the fixture that it names.
    """
    private = "_get_active_fixturedef"
    method = private if hasattr(pytest.FixtureRequest, private) else "getfixturevalue"
    original = getattr(pytest.FixtureRequest, method)

    def look_up(request: pytest.FixtureRequest, argname: str) -> object:
        __tracebackhide__ = True
        if request.config is config:
            before(request, argname)
        return original(request, argname)

    setattr(pytest.FixtureRequest, method, look_up)
    config.add_cleanup(lambda: setattr(pytest.FixtureRequest, method, original))


def repeat_lookup(item: Any, request: pytest.FixtureRequest, name: str) -> None:  # noqa: ANN401
    """Request a fixture for ``item`` if ``request`` was kept from an earlier test. Fallback: nothing."""
    own: Any = getattr(item, "_request", None)
    if own and getattr(own, "_fixture_defs", None) is not getattr(request, "_fixture_defs", None):
        own.getfixturevalue(name)


def set_argument(definition: Any, name: str, *, is_requested: bool) -> None:  # noqa: ANN401
    """Choose whether pytest requests ``name`` whenever it reuses a fixture. Fallback: it does not."""
    with suppress(AttributeError):
        others = tuple(each for each in definition.argnames if each != name)
        definition.argnames = (*others, name) if is_requested else others


def definitions_of(item: Any, name: str) -> list[pytest.FixtureDef[object]]:  # noqa: ANN401
    """The definitions of a name, the nearest last, for a test that need not request it. Fallback: none."""
    with suppress(AttributeError, TypeError):
        declared = item._fixtureinfo.name2fixturedefs.get(name)
        return list(declared or item.session._fixturemanager.getfixturedefs(name, item))
    return []


def definition_of(item: Any, name: str) -> pytest.FixtureDef[object] | None:  # noqa: ANN401
    """The fixture or parameter that a name means for a test. Fallback: None."""
    return next(reversed(definitions_of(item, name)), None)


def failure_text(path: str, line: int, text: str) -> Any:  # noqa: ANN401
    """A ``longrepr`` whose first line appears in the short summary. Fallback: the plain text."""
    try:
        from _pytest._code.code import ReprEntryNative, ReprExceptionInfo, ReprFileLocation, ReprTraceback

        traceback = ReprTraceback([ReprEntryNative([f"{text}\n"])], None, "native")
        return ReprExceptionInfo(traceback, ReprFileLocation(path, line, text.partition("\n")[0]))
    except ImportError, TypeError:
        return text


def shorten_summary(report: Any) -> None:  # noqa: ANN401
    """Cut the error in the short summary to its first line. Fallback: it stays complete."""
    with suppress(AttributeError):
        crash = report.longrepr.reprcrash
        crash.message = crash.message.partition("\n")[0]


def remove_traceback_note(report: Any) -> None:  # noqa: ANN401
    """Remove the line that says that all frames are hidden. Fallback: it stays."""
    with suppress(AttributeError):
        traceback = report.longrepr.reprtraceback
        traceback.extraline = None


def remove_variables(report: Any, *, locals_in: Callable[[str], bool], arguments_in: Callable[[str], bool]) -> None:  # noqa: ANN401
    """Remove the values of variables from a traceback, in the frames of the chosen files. Fallback: they stay."""
    for traceback, _, _ in getattr(report.longrepr, "chain", ()):
        for entry in traceback.reprentries:
            # Some styles of tracebacks have no locations, and no values either.
            with suppress(AttributeError):
                path = entry.reprfileloc.path
                if locals_in(path):
                    entry.reprlocals = None
                if arguments_in(path):
                    entry.reprfuncargs = None


def forget_xfail(report: pytest.TestReport) -> None:
    """Make a failed report count, although the test was expected to fail. No fallback: no API does this."""
    vars(report).pop("wasxfail", None)


def is_test_name(collector: pytest.Module | pytest.Class, name: str) -> bool:
    """Whether pytest would collect a function or class of this name. Fallback: by the default prefixes."""
    with suppress(AttributeError):
        return collector.funcnamefilter(name) or collector.classnamefilter(name)
    return name.startswith(("test", "Test"))


def is_phase(frame: FrameType) -> bool:
    """Whether a frame is pytest's own implementation of a test's setup, call or teardown."""
    phases = ("pytest_runtest_setup", "pytest_runtest_call", "pytest_runtest_teardown")
    return frame.f_globals.get("__name__") == "_pytest.runner" and frame.f_code.co_name in phases


def collection_error(report: pytest.CollectReport) -> pytest.ExceptionInfo[BaseException] | None:
    """The exception of a failed collection. Fallback: None, so we add no advice."""
    return getattr(getattr(report, "call", None), "excinfo", None)


@contextmanager
def adding_junit_output(config: pytest.Config, report: pytest.TestReport, text: str) -> Iterator[None]:
    """Add to a test's ``system-out`` while its report is logged, since no hook does. Fallback: it lacks the text."""
    from xml.etree import ElementTree as ET

    element, reporter = ET.Element("system-out"), None
    with suppress(AttributeError, ImportError, KeyError):
        from _pytest.junitxml import bin_xml_escape, xml_key

        xml, element.text = config.stash[xml_key], bin_xml_escape(text)
        reporter, count = xml.node_reporter(report), len(xml.node_reporters_ordered)
        if report.when != "teardown":
            reporter.append(element)
    yield
    if reporter is not None and report.when == "teardown":
        with suppress(AttributeError):
            others = xml.node_reporters_ordered[count:]
            (others or [reporter])[-1].to_xml().append(element)


def failed_subtests(config: pytest.Config) -> dict[Any, int]:
    """The number of failed subtests by test, which a rerun must reset. Fallback: empty."""
    with suppress(ImportError, KeyError):
        from _pytest.subtests import failed_subtests_key

        return config.stash[failed_subtests_key]
    return {}


def run_state(item: pytest.Item) -> list[Any]:
    """A test's stash and captured output, which a rerun must reset. Fallback: they carry over to the next run."""
    return [getattr(item.stash, "_storage", {}), getattr(item, "_report_sections", [])]


def doctest_globals(item: pytest.Item) -> dict[str, object]:
    """The globals that doctest clears after each run, and a rerun needs. Fallback, as for other tests: empty."""
    return getattr(getattr(item, "dtest", None), "globs", {})


def renew(item: Any) -> None:  # noqa: ANN401
    """Give a test a new request and a new instance of its class, for a rerun. Fallback: it keeps them."""
    with suppress(AttributeError):
        item._initrequest()
        # pytest creates a new instance when these are unset. Keep what a plugin has put in the method's place.
        if item.cls is not None and (item._obj is None or isinstance(item._obj.__self__, item.cls)):
            vars(item).pop("_instance", None)
            item._obj = None


def log_records(config: pytest.Config) -> list[Any]:
    """The log records of the current phase of a test. Fallback: none."""
    handler = getattr(config.pluginmanager.get_plugin("logging-plugin"), "report_handler", None)
    return list(getattr(handler, "records", ()))


def finish_fixture(definition: Any, request: pytest.FixtureRequest) -> None:  # noqa: ANN401
    """Tear a fixture down before its scope ends. No fallback: the next test would get the wrong instance."""
    definition.finish(request)


def wrap_finalizers(request: Any, call: Callable[[Callable[[], object]], None]) -> None:  # noqa: ANN401
    """Let ``call`` run the finalizers that a fixture adds from now on, including the code after its ``yield``.

    No hook surrounds the teardown of a fixture. Fallback: pytest runs them directly.
    """
    add = partial(type(request).addfinalizer, request)
    with suppress(AttributeError):
        request.addfinalizer = lambda finalizer: add(partial(call, finalizer))


@contextmanager
def wrapping_hooks(session: pytest.Session, wrap: Callable[[Any], object]) -> Iterator[None]:
    """Wrap the ``ihook`` of all nodes, to record a rerun. No fallback: its reports would be counted twice."""
    original = session.gethookproxy
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(vars(session), "gethookproxy", lambda path: wrap(original(path)))
        yield


@contextmanager
def reporting_for(item: pytest.Item | None) -> Iterator[None]:
    """Let a worker of pytest-xdist accept a report about an earlier test. Fallback: nothing."""
    with pytest.MonkeyPatch.context() as patch:
        if item is not None and hasattr(item.config, "workerinput"):
            for plugin in item.config.pluginmanager.get_plugins():
                if hasattr(plugin, "item_index"):
                    patch.setattr(plugin, "item_index", item.session.items.index(item))
        yield


def has_workers(config: pytest.Config) -> bool:
    """Whether this is the controller of pytest-xdist. Fallback: False."""
    return config.pluginmanager.hasplugin("dsession")


def is_grouping(config: pytest.Config) -> bool:
    """Whether this is a worker of ``--dist=loadgroup``, in which ``dist`` is reset. Fallback: False."""
    return getattr(config.option, "loadgroup", False)


def worker_of(report: pytest.TestReport) -> Any:  # noqa: ANN401
    """The worker that has sent a report. Fallback: None, so its crash is not explained."""
    return getattr(report, "node", None)


def worker_output(owner: object) -> dict[str, Any] | None:
    """The data that a worker returns, from its config or its finished node. Fallback, as after a crash: None."""
    return getattr(owner, "workeroutput", None)


def gateway_of(worker: Any) -> Any:  # noqa: ANN401
    """A worker's execnet gateway. No fallback: ``--flux-verify`` and ``--flux-workers`` have no other way to it."""
    return worker.gateway


def gateway_group(config: pytest.Config) -> Any:  # noqa: ANN401
    """The execnet group that starts workers. No fallback: ``--flux-workers`` would run them outside the job."""
    session: Any = config.pluginmanager.get_plugin("dsession")
    return session.nodemanager.group


def stop_workers(config: pytest.Config) -> None:
    """Stop the workers, and replace none. No fallback: an AttributeError ends the run too."""
    session: Any = config.pluginmanager.get_plugin("dsession")
    # pytest-xdist reads --max-worker-restart only once.
    session._max_worker_restart = 0
    session.triggershutdown()
