"""Group tests for ``--dist=loadgroup``, so that tests with the same settings run in the same worker."""

from __future__ import annotations

import re
from collections.abc import Generator

import pytest

from pytest_flux.plugin.session import pytest_private


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, object, object]:
    """Make the groups before other plugins read them, and name them afterwards."""
    if not getattr(config.option, "loadgroup", False):
        return (yield)
    group(items)
    result = yield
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
            wanted = resolve_settings.of_item(item)
            if wanted is not None and not wanted.is_fresh:
                # Remove special characters: before pytest-xdist 3.9, the name of the group becomes a part of the
                # test's id.
                item.add_marker(pytest.mark.xdist_group(_plain(describe(wanted.settings))))


def has_groups_in_ids() -> bool:
    """Whether pytest-xdist reads the group of a test from its id. Since 3.9, workers send the groups separately."""
    from importlib.metadata import version

    return tuple(map(int, re.findall(r"\d+", version("pytest-xdist"))[:2])) < (3, 9)


def name_groups(items: list[pytest.Item]) -> None:
    """Add the names of groups to the ids of tests if pytest-xdist needs them there, but has failed to add them."""
    if not has_groups_in_ids():
        return
    for item in items:
        marks = list(item.iter_markers("xdist_group"))
        names = {str(mark.args[0] if mark.args else mark.kwargs.get("name", "default")) for mark in marks}
        suffix = f"@{'_'.join(sorted(names))}"
        if names and not item.nodeid.endswith(suffix):
            pytest_private.set_nodeid(item, item.nodeid + suffix)


def _plain(text: str) -> str:
    return re.sub(r"[^\w=.,:-]+", "", text)
