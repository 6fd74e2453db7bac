"""Our line in the header, and the order of grouping, without a pytest session."""

from __future__ import annotations

from unittest import mock

import pytest

from pytest_flux.plugin.features.xdist import groups as xdist_groups
from pytest_flux.plugin.reports import header
from pytest_flux.plugin.session import state

INSTALLED = "flux: flux-core 1.2 (or the embedded broker, if a test needs it)"


@pytest.fixture
def describe(monkeypatch, tmp_path):
    """Return the header. A search for the engine finds a flux-core in ``tmp_path``."""
    engine = mock.Mock(kind="system", broker="/flux-broker", prefix=lambda _: str(tmp_path))
    monkeypatch.setattr("pytest_flux.launcher.engine.find_engine", lambda *_, **__: engine)
    monkeypatch.setattr("pytest_flux.plugin.settings.given_settings.shape_of", lambda _: {})
    (tmp_path / "lib64/pkgconfig").mkdir(parents=True)
    (tmp_path / "lib64/pkgconfig/flux-core.pc").write_text("Name: flux-core\nVersion: 1.2\n")

    def describe(environ=None, *, is_active=False, verbose=0, **values):
        monkeypatch.setattr(
            state, "posix", mock.Mock(environ=environ or {b"PATH": b"/a"}, access=lambda path, _: path == b"/b/flux")
        )
        monkeypatch.setattr(header, "state_of", lambda _: mock.Mock(is_active=is_active))
        # The plugin of this session also reads its options.
        with mock.patch("pytest_flux.plugin.settings.options.value_of", lambda _, name: values.get(name)):
            return header.describe_engine(mock.Mock(getoption=lambda _: verbose))

    return describe


@pytest.mark.parametrize(
    "environ",
    [
        {b"HOME": b""},
        {b"PATH": b"/a:/b"},
        {b"PATH": b"", b"FLUX_EXEC_PATH": b""},
        {b"PATH": b"", b"FLUX_EXEC_PATH_PREPEND": b""},
    ],
)
def test_an_unused_plugin_searches_only_if_there_may_be_a_flux(describe, environ):
    assert (describe(), describe(environ)) == ("flux: embedded broker", INSTALLED)


def test_what_the_header_names(describe, monkeypatch):
    monkeypatch.setenv("FLUX_URI", "local://outer")
    assert describe(verbose=1) == f"{INSTALLED}, /flux-broker"
    assert describe(is_active=True, uri="local://given") == "flux: the instance at local://given"
    assert describe(is_active=True, attach=True) == "flux: the instance at local://outer"


@pytest.mark.parametrize(("system", "more"), [("Linux", []), ("Darwin", ["flux: pytest-flux is untested on macOS"])])
def test_macos_is_called_untested(monkeypatch, system, more):
    monkeypatch.setattr(header, "describe_engine", lambda _: "engine")
    monkeypatch.setattr(header, "posix", mock.Mock(**{"uname.return_value.sysname": system}))
    assert header.make_lines(mock.Mock()) == ["engine", *more]


@pytest.mark.parametrize("is_grouped", [False, True])
def test_groups_are_made_after_other_plugins(monkeypatch, is_grouped):
    groups = mock.Mock()
    monkeypatch.setattr(xdist_groups, "group", groups.group)
    for _ in xdist_groups.pytest_collection_modifyitems(mock.Mock(**{"option.loadgroup": is_grouped}), []):
        groups.other_plugins()
    expected = ["other_plugins", "group"] if is_grouped else ["other_plugins"]
    assert [call[0] for call in groups.mock_calls] == expected
