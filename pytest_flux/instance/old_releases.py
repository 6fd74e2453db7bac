"""Findings about an installed Flux that is too old."""

from __future__ import annotations

import functools
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING

from pytest_flux import findings
from pytest_flux.client.releases import version_without
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.recovery.old_broker import find_reused_database
from pytest_flux.launcher.recovery.recovery_risk import find_recovery_risk
from pytest_flux.protocol.changes import SUPPORT

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.launcher.spec import LaunchSpec


def report_unsupported(flux: Flux) -> None:
    """Report a running instance whose release we do not support. Raises OSError."""
    if version := version_without(flux, SUPPORT):
        remedy = f"use flux-core {SUPPORT.since} or newer, or the embedded broker"
        report_or_print(findings.Finding("unsupported-flux", f"flux-core {version} is unsupported", remedy))


def report_recovery_risk(spec: LaunchSpec, environ: Mapping[str, str]) -> None:
    """Report the scripts that a recovery may run, before it starts. Raises LaunchError."""
    if spec.recovery and (risk := find_recovery_risk(spec, find_engine(spec.broker, environ, dry_run=True), environ)):
        report_or_print(risk)


def report_reused_database(spec: LaunchSpec, environ: Mapping[str, str]) -> None:
    """Report earlier state in the user's run directory, before the instance starts. Raises LaunchError."""
    if spec.rundir is None or spec.rundir_is_ours:
        return
    if finding := find_reused_database(spec, find_engine(spec.broker, environ, dry_run=True), environ):
        report_or_print(finding)


def report_or_print(finding: findings.Finding) -> None:
    """Report a finding about the start of an instance. Outside pytest, print it once."""
    if not findings.report(finding):
        _print_once(f"pytest-flux: {finding}\n")


@functools.cache
def _print_once(line: str) -> None:
    sys.stderr.write(line)
