"""Group tests for ``--dist=loadgroup``, so that tests that share an instance or a path run in the same worker."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from pytest_flux.plugin.session import definitions, pytest_private
from pytest_flux.plugin.settings import options

_FIXTURES = frozenset(("flux_instance", "flux_instance_factory"))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, object, object]:
    """Make the groups after conftests and other plugins have added their own groups and markers."""
    if not pytest_private.is_grouping(config):
        return (yield)
    result = yield
    group(items)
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
                item.add_marker(pytest.mark.xdist_group(describe(needs.settings)))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fail a Flux test whose group pytest-xdist has not seen. Before 3.9, it misses those that hooks add."""
    if not pytest_private.is_grouping(item.config) or _FIXTURES.isdisjoint(getattr(item, "fixturenames", ())):
        return
    from xdist import __version__ as version

    from pytest_flux.protocol.release import parse_release

    # Those releases append the groups that they have seen to the test's id.
    is_lost = item.get_closest_marker("xdist_group") is not None and "@" not in item.nodeid.rpartition("]")[2]
    if is_lost and parse_release(version)[:2] < (3, 9):
        pytest.fail(
            f"--dist=loadgroup: pytest-xdist {version} cannot keep the tests that share an instance in one worker; "
            "run pip install 'pytest-xdist>=3.9'",
            pytrace=False,
        )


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
