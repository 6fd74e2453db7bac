"""Find the settings of a test or fixture, and expand lists of values.

Keywords override markers, and markers override the settings of the run. The tables of the run, which may hold the
limits of a site, are overridden key by key.

``cores`` and ``gpus`` are ignored if a source with a higher precedence gives the resources, so ``flux_cores`` in the
ini file does not apply to a test with ``cluster=``. If the ini file has ``flux_cluster``, a test with ``cores=`` must
pass ``cluster=None``.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

import pytest

from pytest_flux.instance import settings as instance_settings
from pytest_flux.instance.setting_table.conflicts import Conflict
from pytest_flux.instance.setting_table.kinds import Table, merge_tables
from pytest_flux.instance.setting_table.table import KEYWORDS, OF_INSTANCE, OF_TEST
from pytest_flux.instance.settings import NAMES, Settings, SettingsError
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import given_settings, marker_order, markers, options, paths
from pytest_flux.system.unpatched import os

__tracebackhide__ = is_plain

FIXTURE = markers.FIXTURE

FRESH = "fresh"
"""The keyword of a marker that requests an instance for one test alone."""

_OF_TEST = tuple(setting.name for setting in OF_TEST)
_TEST_AXES = tuple(setting.name for setting in OF_TEST if setting.kind.can_parametrize)
_TABLES = tuple(setting.name for setting in OF_INSTANCE if isinstance(setting.kind, Table))
_RUN = pytest.StashKey[Settings]()

Given = Mapping[str, Any]
Node = pytest.Item | pytest.Collector


class InstanceRequirements(NamedTuple):
    """What a test needs from a fixture: settings, and whether the instance must be for this test alone."""

    settings: Settings
    is_fresh: bool
    is_harmful: bool = False
    """Whether the test's own keywords, such as ``statedir``, are a reason for ``is_fresh``."""


def usage(error: SettingsError) -> pytest.UsageError:
    """Convert a SettingsError to the error that pytest reports as a mistake of the user."""
    return pytest.UsageError(f"flux: {error}")


def with_size(size: object, given: Given) -> Given:
    """Add ``size``, the first argument of a call or a marker, to its keywords. Raises UsageError."""
    try:
        return instance_settings.with_size(size, given)
    except SettingsError as error:
        raise usage(error) from None


def _update(settings: Settings, given: Given, where: str, others: tuple[str, ...] = ()) -> Settings:
    try:
        return instance_settings.update(settings, given, where, others)
    except SettingsError as error:
        raise usage(error) from None


def variants(given: Given) -> list[dict[str, Any]]:
    """Return the keywords for each combination of the values in lists."""
    axes = {name: given[name] for name in axes_of(given)}
    return [{**given, **dict(zip(axes, values, strict=True))} for values in itertools.product(*axes.values())]


def identify(given: Given, axes: Iterable[str]) -> str:
    """The test id of one combination: ``size=4-broker=embedded``."""
    return "-".join(f"{name}={_short(given[name])}" for name in axes)


def _short(value: object) -> str:
    if isinstance(value, Mapping):
        return ",".join(f"{name}:{_short(inner)}" for name, inner in value.items()) or "none"
    return str(value)


def identify_parameter(value: object) -> str | None:
    """The test id for a parameter of a fixture, if it is a mapping of settings; None for pytest's default id."""
    return identify(value, value) if isinstance(value, Mapping) and value else None


def axes_of(given: Given) -> list[str]:
    """The keywords whose values are lists of alternatives."""
    return [name for name, value in given.items() if name in KEYWORDS and KEYWORDS[name].kind.parametrizes(value)]


def marked(node: Node) -> dict[str, Any]:
    """The keywords from the markers of a node. The nearest marker wins. Raises UsageError."""
    given: dict[str, Any] = {}
    if node.get_closest_marker(FIXTURE) is not None:
        raise pytest.UsageError(f"flux: {node.nodeid}: pytest.mark.{FIXTURE}: did you mean pytest.mark.flux?")
    for marker in reversed(marker_order.nearest_first(node, "flux")):
        if len(marker.args) > 1:
            text = f"pytest.mark.flux{marker.args!r}: expected a single size, or keywords such as size=4"
            raise pytest.UsageError(f"flux: {node.nodeid}: {text}")
        given.update(with_size(marker.args[0] if marker.args else None, marker.kwargs))
    return given


def has_instance_settings(node: Node) -> bool:
    """Whether the markers of a node ask for a particular instance. Raises UsageError."""
    return any(name == FRESH or name not in _OF_TEST for name in marked(node))


def check(given: Given, where: str, others: tuple[str, ...], elsewhere: Collection[str] = NAMES) -> None:
    """Raise UsageError for keywords that will be invalid whatever they are merged with. Do not check functions.

    ``others`` are further keywords that are valid at this place. The settings that other sources may give are
    ``elsewhere``; a conflict that depends on one of them is judged only after merging.
    """
    for name in axes_of(given):
        if not given[name]:
            raise pytest.UsageError(f"flux: {where}: {name}=[]: the list must not be empty")
    for variant in variants(given):
        known = {name: value for name, value in variant.items() if not callable(value) or name not in NAMES}
        for names, message in _conflicts_of(known, where, others):
            if names.difference(known).isdisjoint(elsewhere):
                raise pytest.UsageError(f"flux: {where}: {message}")


def _conflicts_of(given: Given, where: str, others: tuple[str, ...]) -> list[Conflict]:
    try:
        return instance_settings.conflicts_of(_with_tables_of(Settings(), given), where, others)
    except SettingsError as error:
        raise usage(error) from None


def generate(metafunc: pytest.Metafunc) -> None:
    """Check the markers of a test, and run it once for each combination of the values in their lists."""
    test = metafunc.definition
    given = marked(test)
    if not given:
        return
    axes, has_parameter = axes_of(given), _parametrizes_fixture(test)
    elsewhere = NAMES if has_parameter else given_settings.shape_of(test.config)
    check(_without(given, _OF_TEST), test.nodeid, _OF_TEST, elsewhere)
    for name in given:
        if name in _OF_TEST and name not in axes:
            markers.value_for(test, name)
    if not axes:
        return
    if has_parameter:
        text = f"{axes[0]}={given[axes[0]]} and parametrize({FIXTURE!r}): these are mutually exclusive"
        raise pytest.UsageError(f"flux: {test.nodeid}: {text}")
    params = [markers.Variant({name: variant[name] for name in axes}) for variant in variants(given)]
    ids = [identify(param, axes) for param in params]
    metafunc.parametrize(FIXTURE, params, indirect=True, ids=ids)


def _parametrizes_fixture(node: Node) -> bool:
    return any(FIXTURE in marker_order.parametrized_names(marker) for marker in node.iter_markers("parametrize"))


def of_request(
    request: pytest.FixtureRequest, given: Given, item: pytest.Item | None = None, running: Collection[Settings] = ()
) -> InstanceRequirements:
    """What a fixture must provide. The first source that has a setting wins: definition, parameter, markers, run.

    ``given`` are the keywords of the definition. The markers are those of the test ``item``, or of the node that the
    fixture belongs to. ``running`` are the settings of the other instances. Raises UsageError.
    """
    node = item or request.node
    where = node.nodeid or request.fixturename or "session"
    value = markers.without_overridden(getattr(request, "param", None), node)
    parameter = _decode(value, request.fixturename or FIXTURE)
    return _merge(node, parameter, given, where, running)


def of_node(node: Node, given: Given, running: Collection[Settings] = ()) -> Settings:
    """Like :func:`of_request`, for a call of ``flux_instance_factory`` with the keywords ``given``."""
    return _merge(node, {}, given, node.nodeid, running).settings


def of_item(item: pytest.Item, fixture: str = FIXTURE, given: Given | None = None) -> InstanceRequirements | None:
    """What a fixture must provide for a test; None if that is not known yet."""
    try:
        # Get the parameter from pytest, because the test may use the fixture indirectly.
        return _merge(item, _decode(markers.parameter_of(item, fixture), fixture), given or {}, item.nodeid, ())
    except pytest.UsageError:
        return None


def _merge(
    node: Node, parameter: Given, given: Given, where: str, running: Collection[Settings]
) -> InstanceRequirements:
    inherited = _select_variant(node, {*parameter, *given}, where)
    for name in inherited.keys() & _OF_TEST:
        # Reject an invalid value before an instance starts.
        markers.value_for(node, name)
    of_test = {**inherited, **parameter}
    own = {**_without(parameter, _TEST_AXES), **given}
    keywords = {**_without(inherited, _OF_TEST), **own}
    of_the_run = of_run(node.config)
    keywords = _with_tables_of(of_the_run, keywords)
    for setting in OF_INSTANCE:
        name = setting.name
        if name in keywords:
            keywords[name] = paths.of_keyword(setting, keywords[name], node)
            if (
                setting.is_exclusive
                and name not in own
                and not _can_inherit(name, keywords[name], own, running, where)
            ):
                del keywords[name]
        elif setting.relative_to == "cwd, then source" and getattr(of_the_run, name):
            # Look again, because the working directory may have changed since the run started.
            keywords[name] = options.value_of(node.config, name)
    places = [*(marker.kwargs for marker in reversed(marker_order.nearest_first(node, "flux"))), parameter, given]
    keywords |= instance_settings.overridden_counts({**vars(of_the_run), **keywords}, places)
    settings = _update(of_the_run, keywords, where, _OF_TEST)
    is_harmful = settings.restore and _is_harmful(of_test)
    return InstanceRequirements(settings, bool(of_test.get(FRESH)) or is_harmful, is_harmful)


def _with_tables_of(settings: Settings, given: Given) -> dict[str, Any]:
    """Complete the tables among some keywords with the keys that ``settings`` have."""
    tables = [name for name in _TABLES if isinstance(given.get(name), Mapping)]
    return {**given, **{name: merge_tables(getattr(settings, name), given[name]) for name in tables}}


def _without(given: Given, names: Collection[str]) -> dict[str, Any]:
    return {name: value for name, value in given.items() if name not in names}


def _select_variant(node: Node, overridden: Collection[str], where: str) -> dict[str, Any]:
    """The keywords of the markers, in which each list is replaced by its value for this run of the test."""
    keywords, variant = marked(node), markers.variant_of(node)
    for name in axes_of(keywords):
        if name in variant:
            keywords[name] = variant[name]
        elif name not in overridden:
            text = (
                f"a list can parametrize only test functions that request {FIXTURE}, and not in a TestCase or "
                "in a marker that a hook adds after the collection"
            )
            raise pytest.UsageError(f"flux: {where}: {name}={keywords[name]}: {text}")
    return keywords


def _can_inherit(name: str, path: Any, own: Given, running: Collection[Settings], where: str) -> bool:  # noqa: ANN401
    """Whether an instance gets a marker's directory: not if its ``own`` keywords exclude that, or another one has it.

    Once the other instance has stopped, the directory is inherited again, which is how a test restarts an instance.
    """
    if any(name in names for names, _ in _conflicts_of({**own, name: path}, where, _OF_TEST)):
        return False
    taken = [os.path.abspath(used) for settings in running if (used := getattr(settings, name))]
    return not path or os.path.abspath(path) not in taken


def _is_harmful(given: Given) -> bool:
    """Whether a test with these keywords makes its instance useless for other tests."""
    return bool(given.get("recovery") or given.get("statedir")) or given.get("start_mode") == "leader"


def _decode(value: object, fixture: str) -> dict[str, Any]:
    if isinstance(value, int):
        return {"size": value}
    if value is not None and not isinstance(value, Mapping):
        text = f"{value!r}: expected a number of brokers or a mapping of keywords"
        raise pytest.UsageError(f"flux: parameter of {fixture}: {text}")
    return dict(value or {})


def stall_timeout_of(node: Node) -> float:
    """The seconds without progress after which a test fails; 0 if there is no limit. Raises UsageError."""
    return float(markers.value_for(node, "stall_timeout"))


def of_run(config: pytest.Config) -> Settings:
    """The settings from the command line and ini files. Raises UsageError."""
    if _RUN not in config.stash:
        config.stash[_RUN] = _update(Settings(), given_settings.shape_of(config), "settings")
    return config.stash[_RUN]


def forget_run(config: pytest.Config) -> None:
    """Make :func:`of_run` read the options again, because conftests may still change them."""
    if _RUN in config.stash:
        del config.stash[_RUN]
