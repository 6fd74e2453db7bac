"""Group tests for ``--dist=loadgroup``, so that tests that share an instance or a path run in the same worker."""

from __future__ import annotations

import re
from collections.abc import Generator

import pytest

from pytest_flux.plugin.session import definitions, pytest_private
from pytest_flux.plugin.settings import options


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, object, object]:
    """Make the groups after conftests and other plugins have added their own groups and markers."""
    if not pytest_private.is_grouping(config):
        return (yield)
    result = yield
    group(items)
    name_groups(items)
    return result


def group(items: list[pytest.Item]) -> None:
    """For ``--dist=loadgroup``, group tests by the settings of their instances. Existing groups are kept."""
    from pytest_flux.instance.settings import describe
    from pytest_flux.plugin.settings import resolve_settings

    for item in items:
        if (
            resolve_settings.FIXTURE in getattr(item, "fixturenames", ())
            and item.get_closest_marker("xdist_group") is None
        ):
            needs = resolve_settings.of_item(item)
            if needs is not None and not needs.is_fresh and not _is_independent(item):
                # Remove special characters: before pytest-xdist 3.9, the name of the group becomes a part of the
                # test's id.
                item.add_marker(pytest.mark.xdist_group(_plain(describe(needs.settings))))


def _is_independent(item: pytest.Item) -> bool:
    """Whether a test is known to share neither an instance nor one of its paths with other tests."""
    from pytest_flux.plugin.settings import resolve_settings

    if any(options.value_of(item.config, name) for name in ("uri", "attach", "keep_alive")):
        return False
    if item.config.hook.pytest_flux_settings.get_hookimpls():
        # The hook may add a path when the instance starts.
        return False
    used = [each for name in getattr(item, "fixturenames", ()) for each in definitions.in_effect(item, name)]
    ours = [each for each in used if definitions.instance_keywords(each) is not None]
    # A fixture of the user that replaces ours may return any instance.
    return any(pytest_private.name_of(each) == resolve_settings.FIXTURE for each in ours) and all(
        _is_private(item, each) for each in ours
    )


def _is_private(item: pytest.Item, definition: pytest.FixtureDef[object]) -> bool:
    """Whether an instance fixture has function scope, and is known to name no paths."""
    from pytest_flux.plugin.instances.sharing.idleness import names_paths
    from pytest_flux.plugin.settings import resolve_settings

    for given in resolve_settings.variants(definitions.instance_keywords(definition) or {}):
        if any(map(callable, given.values())):
            return False
        needs = resolve_settings.of_item(item, pytest_private.name_of(definition), given)
        if needs is None or names_paths(needs.settings):
            return False
    return definition.scope == "function"


def has_groups_in_ids() -> bool:
    """Whether pytest-xdist reads the group of a test from its id. Since 3.9, workers send the groups separately."""
    from importlib.metadata import version

    return tuple(map(int, re.findall(r"\d+", version("pytest-xdist"))[:2])) < (3, 9)


def name_groups(items: list[pytest.Item]) -> None:
    """Add the names of groups to the ids of tests if pytest-xdist needs them there, but has not added them."""
    if not has_groups_in_ids():
        return
    for item in items:
        marks = list(item.iter_markers("xdist_group"))
        names = {str(mark.args[0] if mark.args else mark.kwargs.get("name", "default")) for mark in marks}
        suffix = f"@{'_'.join(sorted(names))}"
        # Old releases add only the name of the nearest marker.
        if names and not item.nodeid.endswith((suffix, *(f"@{name}" for name in names))):
            pytest_private.set_nodeid(item, item.nodeid + suffix)


def _plain(text: str) -> str:
    return re.sub(r"[^\w=.,:-]+", "", text)
