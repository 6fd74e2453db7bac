"""Find the settings of a test or fixture, and expand lists of values.

Keywords override markers, and markers override the settings of the run.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import pytest

from pytest_flux.instance import settings as instance_settings
from pytest_flux.instance.settings import NAMES, Settings, SettingsError
from pytest_flux.plugin.session.essentials import state_of
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import given_settings, options
from pytest_flux.plugin.settings.cluster import find_cluster

__tracebackhide__ = is_plain

FIXTURE = "flux_instance"

FRESH = "fresh"
"""The keyword of a marker that requests an instance for one test alone."""

STALL_TIMEOUT = "stall_timeout"
_OF_TEST = (FRESH, STALL_TIMEOUT)
"""The keywords of a marker that are not settings of the instance."""

_RUN = pytest.StashKey[Settings]()

Given = Mapping[str, Any]
Node = pytest.Item | pytest.Collector


class Wanted(NamedTuple):
    """What a test needs from a fixture: settings, and whether the instance must be for this test alone."""

    settings: Settings
    is_fresh: bool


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
    return [name for name, value in given.items() if isinstance(value, list) and not _is_command_line(name, value)]


def _is_command_line(name: str, value: list[object]) -> bool:
    return name == "broker_opts" and all(isinstance(word, str) for word in value)


def marked(node: Node) -> dict[str, Any]:
    """The keywords from the markers of a node. The nearest marker wins. Raises UsageError."""
    given: dict[str, Any] = {}
    if node.get_closest_marker(FIXTURE) is not None:
        raise pytest.UsageError(f"flux: {node.nodeid}: pytest.mark.{FIXTURE}: did you mean pytest.mark.flux?")
    for marker in reversed(list(node.iter_markers("flux"))):
        if len(marker.args) > 1:
            text = f"pytest.mark.flux{marker.args!r}: expected a single size, or keywords such as size=4"
            raise pytest.UsageError(f"flux: {node.nodeid}: {text}")
        given.update(with_size(marker.args[0] if marker.args else None, marker.kwargs))
    return given


def has_instance_settings(node: Node) -> bool:
    """Whether the markers of a node ask for a particular instance. Raises UsageError."""
    return bool(marked(node).keys() - {STALL_TIMEOUT})


def check(given: Given, where: str, others: tuple[str, ...] = ()) -> None:
    """Raise UsageError for invalid keywords. Check each value in a list. Do not check functions.

    ``others`` are further keywords that are valid at this place.
    """
    for name in axes_of(given):
        if not given[name]:
            raise pytest.UsageError(f"flux: {where}: {name}=[]: the list must not be empty")
    for variant in variants(given):
        known = {name: value for name, value in variant.items() if not callable(value) or name not in NAMES}
        _update(Settings(), known, where, others)


def generate(metafunc: pytest.Metafunc) -> None:
    """Run a test once for each combination of the values in its marker's lists."""
    given = marked(metafunc.definition)
    axes = axes_of(given)
    check({name: given[name] for name in given if name not in _OF_TEST}, metafunc.definition.nodeid, _OF_TEST)
    stall_timeout_of(metafunc.definition)
    if not axes:
        return
    for marker in metafunc.definition.iter_markers("parametrize"):
        names = marker.args[0] if marker.args else marker.kwargs.get("argnames", ())
        names = names.split(",") if isinstance(names, str) else names
        if FIXTURE in [name.strip() for name in names]:
            text = f"{axes[0]}={given[axes[0]]} and parametrize({FIXTURE!r}): these are mutually exclusive"
            raise pytest.UsageError(f"flux: {metafunc.definition.nodeid}: {text}")
    params = [{name: variant[name] for name in axes} for variant in variants(given)]
    ids = [identify(param, axes) for param in params]
    metafunc.parametrize(FIXTURE, params, indirect=True, ids=ids)


def of_request(request: pytest.FixtureRequest, given: Given, item: pytest.Item | None = None) -> Wanted:
    """What a fixture must provide. The first source that has a setting wins: definition, parameter, markers, run.

    ``given`` are the keywords of the definition. The markers are those of the test ``item``, or of the node that the
    fixture belongs to. Raises UsageError.
    """
    node = item or request.node
    where = node.nodeid or request.fixturename or "session"
    return _merge(request.config, node, _parameter(request), given, where)


def of_node(node: Node, config: pytest.Config, given: Given) -> Settings:
    """The settings for a call of ``flux_instance_factory``. Raises UsageError.

    ``given`` overrides markers, and markers override the settings of the run.
    """
    return _merge(config, node, {}, given, node.nodeid).settings


def of_item(item: pytest.Item, fixture: str = FIXTURE, given: Given | None = None) -> Wanted | None:
    """What a fixture must provide for a test; None if that is not known yet."""
    try:
        # Get the parameters from pytest, because the test may use the fixture indirectly.
        parameter = _decode(_parameters(item).get(fixture), fixture)
        return _merge(item.config, item, parameter, given or {}, item.nodeid)
    except pytest.UsageError:
        return None


def _merge(config: pytest.Config, node: Node, parameter: Given, given: Given, where: str) -> Wanted:
    keywords = marked(node)
    if keywords.pop(STALL_TIMEOUT, None) is not None:
        # Reject an invalid value before an instance starts.
        stall_timeout_of(node)
    for name in axes_of(keywords):
        variant = _parameters(node).get(FIXTURE)
        if isinstance(variant, Mapping) and name in variant:
            keywords[name] = variant[name]
        elif name not in parameter and name not in given:
            text = (
                f"a list can parametrize only test functions that request {FIXTURE}, and not in a TestCase or "
                "in a marker that a hook adds after the collection"
            )
            raise pytest.UsageError(f"flux: {where}: {name}={keywords[name]}: {text}")
    keywords.update(parameter)
    is_fresh = bool(keywords.pop(FRESH, False)) or _is_harmful(keywords)
    keywords.update(given)
    if keywords.get("cluster"):
        keywords["cluster"] = find_cluster(keywords["cluster"], node)
    settings = _update(of_run(config), keywords, where, _OF_TEST)
    return Wanted(settings, is_fresh)


def _parameters(node: Node) -> Mapping[str, Any]:
    """The parameters of a test, by the names of arguments and fixtures."""
    parameters: Mapping[str, Any] = getattr(getattr(node, "callspec", None), "params", {})
    return parameters


def _is_harmful(given: Given) -> bool:
    """Whether a test with these keywords makes its instance useless for other tests."""
    return bool(given.get("recovery") or given.get("statedir")) or given.get("start_mode") == "leader"


def _parameter(request: pytest.FixtureRequest) -> dict[str, Any]:
    return _decode(getattr(request, "param", None), request.fixturename or FIXTURE)


def _decode(value: object, fixture: str) -> dict[str, Any]:
    if isinstance(value, int):
        return {"size": value}
    if value is not None and not isinstance(value, Mapping):
        text = f"{value!r}: expected a number of brokers or a mapping of keywords"
        raise pytest.UsageError(f"flux: parameter of {fixture}: {text}")
    return dict(value or {})


def with_fallback(settings: Settings, config: pytest.Config) -> Settings:
    """Replace ``broker="auto"`` while a test runs again because it needs the embedded broker."""
    is_replaced = state_of(config).is_fallback and settings.broker == "auto"
    return dataclasses.replace(settings, broker="embedded") if is_replaced else settings


def stall_timeout_of(node: Node) -> float:
    """The seconds without progress after which a test fails; 0 if there is no limit. Raises UsageError."""
    value = marked(node).get(STALL_TIMEOUT, options.value_of(node.config, STALL_TIMEOUT))
    try:
        return 0.0 if value is None else instance_settings.parse_seconds(STALL_TIMEOUT, value)
    except SettingsError as error:
        raise pytest.UsageError(f"flux: {node.nodeid}: {error}") from None


def of_run(config: pytest.Config) -> Settings:
    """The settings from the command line and ini files. Raises UsageError."""
    if _RUN not in config.stash:
        config.stash[_RUN] = _update(Settings(), given_settings.shape_of(config), "settings")
    return config.stash[_RUN]


def forget_run(config: pytest.Config) -> None:
    """Make :func:`of_run` read the options again, because conftests may still change them."""
    if _RUN in config.stash:
        del config.stash[_RUN]
