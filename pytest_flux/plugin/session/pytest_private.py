"""Every use of pytest's private names, each with its reason, and a fallback for a pytest that lacks the name.

An unused plugin does not import this module. ``tests/plugin/session/test_pytest_private.py`` rejects uses in other
modules.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import pytest


def has_session_started(config: pytest.Config) -> bool:
    """Whether ``pytest_sessionstart`` is over, which pytest does not tell a late plugin. Fallback: False."""
    return hasattr(config.pluginmanager.get_plugin("session"), "_fixturemanager")


def raw_ini(config: pytest.Config, name: str) -> object:
    """A setting that ``getini()`` rejects, as it was written, for an error that shows it. Fallback: None."""
    # pytest 9 has renamed the table, and wraps its values. Before pytest 8, it lacks those of --override-ini.
    values = vars(config).get("_inicfg", vars(config).get("inicfg", {}))
    overrides = dict(text.partition("=")[::2] for text in config.getoption("override_ini") or ())
    raw = overrides.get(name, values.get(name))
    return getattr(raw, "value", raw)


def tmp_path_factory(config: pytest.Config) -> pytest.TempPathFactory | None:
    """The fixture's value, for xdist's controller, which has no fixtures. Fallback: None, so nothing is shared."""
    return getattr(config, "_tmp_path_factory", None)


def requested_fixtures(item: pytest.Item) -> Sequence[str]:
    """A test's fixtures, including those of ``getfixturevalue()`` so far. Fallback: only the declared ones."""
    # After Ctrl-C, pytest has already replaced the request with False.
    return getattr(getattr(item, "_request", None) or item, "fixturenames", ())


def fixture_definitions(item: pytest.Item) -> list[pytest.FixtureDef[object]]:
    """The definitions of a test's fixtures, which hooks see only once they are set up. Fallback: none."""
    by_name = getattr(getattr(item, "_fixtureinfo", None), "name2fixturedefs", {})
    return [each for definitions in by_name.values() for each in definitions]


def is_of_plugin(definition: pytest.FixtureDef[object]) -> bool:
    """Whether a fixture is defined by pytest itself, or by a module that is named like a plugin."""
    return str(getattr(definition.func, "__module__", "")).startswith(("_pytest", "pytest_"))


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
        node = item if pytest.version_tuple >= (8, 1) else item.nodeid
        declared = item._fixtureinfo.name2fixturedefs.get(name)
        return list(declared or item.session._fixturemanager.getfixturedefs(name, node))
    return []


def definition_of(item: Any, name: str) -> pytest.FixtureDef[object] | None:  # noqa: ANN401
    """The fixture or parameter that a name means for a test. Fallback: None."""
    return next(reversed(definitions_of(item, name)), None)


def set_nodeid(item: Any, nodeid: str) -> None:  # noqa: ANN401
    """Rename a test, because pytest-xdist before 3.9 reads its group from the id. Fallback: it has no group."""
    with suppress(AttributeError):
        if hasattr(item, "_id"):
            item._id = type(item._id).parse(nodeid)
        else:
            item._nodeid = nodeid


def failure_text(path: str, line: int, text: str) -> Any:  # noqa: ANN401
    """A ``longrepr`` whose first line appears in the short summary. Fallback: the plain text."""
    try:
        from _pytest._code.code import ReprEntryNative, ReprExceptionInfo, ReprFileLocation, ReprTraceback

        traceback = ReprTraceback([ReprEntryNative([f"{text}\n"])], None, "native")
        return ReprExceptionInfo(traceback, ReprFileLocation(path, line, text.partition("\n")[0]))
    except (ImportError, TypeError):
        return text


def junit_writer(config: pytest.Config) -> tuple[Any, Callable[[str], str]] | None:
    """The JUnit writer and its escaping, since no hook adds output to it. Fallback: None, so it lacks our logs."""
    with suppress(ImportError, KeyError):
        from _pytest.junitxml import bin_xml_escape, xml_key

        return config.stash[xml_key], bin_xml_escape
    return None


def failed_subtests(config: pytest.Config) -> dict[Any, int]:
    """The number of failed subtests by test, which a rerun must reset. Fallback, as before pytest 9: empty."""
    with suppress(ImportError, KeyError):
        from _pytest.subtests import failed_subtests_key

        return config.stash[failed_subtests_key]
    return {}


def is_condition_true(item: pytest.Item, marker: pytest.Mark, condition: str) -> bool:
    """Evaluate a marker's condition that is a string. Fallback: False."""
    # pytest reports an invalid condition itself.
    with suppress(Exception, pytest.fail.Exception):
        from _pytest.skipping import evaluate_condition

        return bool(evaluate_condition(item, marker, condition)[0])
    return False


def run_state(item: pytest.Item) -> list[Any]:
    """A test's stash and captured output, which a rerun must reset. Fallback: they carry over to the next run."""
    return [getattr(item.stash, "_storage", {}), getattr(item, "_report_sections", [])]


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
