"""Our lines in the header of pytest's output."""

from __future__ import annotations

import posix

import pytest

from pytest_flux.plugin.session.state import may_have_flux, state_of

_UNKNOWN_VERSION = "of unknown version"
_PC_FILES = ("lib/pkgconfig", "lib64/pkgconfig", "share/pkgconfig")


def make_lines(config: pytest.Config) -> list[str]:
    """Return our lines of the header."""
    lines = [describe_engine(config)]
    if posix.uname().sysname == "Darwin":
        lines.append("flux: pytest-flux is untested on macOS")
    return lines


def describe_engine(config: pytest.Config) -> str:
    """Return the header line that names the default engine. With ``-v``, it includes the broker's path."""
    is_verbose = config.getoption("verbose") > 0
    if not state_of(config).is_active:
        return _describe("auto", is_verbose=is_verbose) if is_verbose or may_have_flux() else "flux: embedded broker"
    from pytest_flux.plugin.session import users_flux
    from pytest_flux.plugin.settings import given_settings, options

    uri = options.value_of(config, "uri")
    if uri or options.value_of(config, "attach"):
        return f"flux: the instance at {uri or users_flux.enclosing_uri(config) or '(FLUX_URI is not set)'}"
    return _describe(given_settings.shape_of(config).get("broker", "auto"), is_verbose=is_verbose)


def is_system_default(config: pytest.Config) -> bool:
    """Whether the header names an installed Flux."""
    return describe_engine(config).startswith("flux: flux-core")


def _describe(broker: str, *, is_verbose: bool) -> str:
    from pytest_flux.launcher.engine import find_engine
    from pytest_flux.launcher.spec import LaunchError
    from pytest_flux.system.unpatched import os

    try:
        engine = find_engine(broker, os.environ, dry_run=True)
    except LaunchError as error:
        return f"flux: broker={broker}: {error}"
    name = "embedded broker" if engine.kind == "embedded" else f"flux-core {_version(engine.prefix(os.environ))}"
    if engine.kind != "embedded" and broker == "auto":
        name += " (or the embedded broker, if a test needs it)"
    return f"flux: {name}, {engine.broker}" if is_verbose else f"flux: {name}"


def _version(prefix: str) -> str:
    """Read the version of an installed Flux from its pkg-config file, without running Flux."""
    from pytest_flux.system.unpatched import open

    if not prefix:
        return _UNKNOWN_VERSION
    for directory in _PC_FILES:
        try:
            with open(f"{prefix}/{directory}/flux-core.pc", encoding="utf-8") as file:
                lines = dict(line.split(":", 1) for line in file if line.startswith("Version:"))
        except OSError:
            continue
        return lines.get("Version", "?").strip()
    return _UNKNOWN_VERSION
