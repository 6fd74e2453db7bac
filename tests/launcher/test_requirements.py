"""Settings that an installed Flux is too old for."""

from __future__ import annotations

from pathlib import Path

import pytest

from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.requirements import falls_back, unmet_requirement
from pytest_flux.launcher.spec import LaunchSpec


def installed_flux(prefix: Path, version: str) -> Engine:
    """A Flux that only reports its version."""
    command = prefix / "bin/flux"
    command.parent.mkdir()
    command.write_text(f"#!/bin/sh\necho commands: {version}\n")
    command.chmod(0o755)
    return Engine("system", f"{prefix}/libexec/flux/cmd/flux-broker", {})


@pytest.mark.parametrize("setting", ["fake-resources.nnodes=4", 'fake-resources={"nnodes": 4}'])
def test_fake_nodes_are_rejected_where_flux_would_ignore_them(tmp_path: Path, setting: str) -> None:
    # This release has --conf, so it would start, with the one real node.
    engine, spec = installed_flux(tmp_path, "0.85.0"), LaunchSpec(size=1, conf=(setting,), broker="auto")
    expected = f"fake nodes need flux-core 0.86 or embedded brokers, and {engine.broker} is older"
    assert unmet_requirement(spec, engine, {}) == expected
    assert falls_back(spec, engine, {})


@pytest.mark.parametrize(
    ("version", "setting"), [("0.86.0", "fake-resources.nnodes=4"), ("0.85.0", "tbon.topo=flat")]
)
def test_other_releases_and_settings_are_accepted(tmp_path: Path, version: str, setting: str) -> None:
    assert unmet_requirement(LaunchSpec(size=1, conf=(setting,)), installed_flux(tmp_path, version), {}) == ""


@pytest.mark.parametrize(
    ("setting", "is_delay"),
    [
        ('pytest-flux.queue-wait="1m"', True),
        ('pytest-flux.state-wait="1m"', True),
        ('pytest-flux={"epilog": "1m"}', True),
        ('pytest-flux={"dropped": {"epilog": {}}}', False),
        ('pytest-flux.flux-version="0.80.0"', False),
        ("pytest-flux=1", False),
    ],
)
def test_delays_need_the_embedded_broker_only_under_auto(tmp_path: Path, setting: str, is_delay: bool) -> None:
    engine, spec = installed_flux(tmp_path, "0.88.0"), LaunchSpec(size=1, conf=(setting,), broker="auto")
    assert falls_back(spec, engine, {}) == is_delay
    assert unmet_requirement(spec._replace(broker="system"), engine, {}) == ""
