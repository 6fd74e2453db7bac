"""Tell the user about releases of flux-core other than the one that we follow.

A Flux that is too old for a test gives a finding. That a site or an installed Flux has another release concerns the
whole run, and no test could avoid it, so it gives one line that no filter turns into an error.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from pytest_flux import _host, findings
from pytest_flux.client.releases import version_without
from pytest_flux.environment import site_environ
from pytest_flux.environment.environ_changes import outside_blocks
from pytest_flux.launcher.engine import find_engine, installed_release
from pytest_flux.launcher.recovery.old_broker import find_reused_database
from pytest_flux.launcher.recovery.recovery_risk import find_recovery_risk
from pytest_flux.protocol.release import FOLLOWED, describe_newer, format_release, parse_release
from pytest_flux.protocol.release_policy import SUPPORT

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.launcher.spec import LaunchSpec


class _Run(Protocol):
    """The members of ``BrokerRun`` that show its release."""

    @property
    def client(self) -> Flux: ...

    def engine(self) -> str | None: ...

    def variables(self) -> Mapping[str, str]: ...


def report_release(run: _Run) -> None:
    """Report the release of running brokers, if it matters. Brokers that do not answer are left to other checks."""
    with suppress(OSError):
        if run.engine() == "embedded":
            _report_imitated_release(run.variables())
        else:
            _report_real_release(run.client)


def _report_imitated_release(variables: Mapping[str, str]) -> None:
    """Report an embedded instance, with these variables, that may not imitate the release that the user means."""
    declared = variables.get(site_environ.VERSION)
    if declared:
        _show(describe_newer("the site", parse_release(declared)))
    installed = installed_release(outside_blocks())
    if installed is None:
        return
    _show(describe_newer("the installed Flux", installed))
    if not declared and installed[:2] < parse_release(FOLLOWED)[:2]:
        version = format_release(installed)
        _show(
            f"embedded brokers imitate flux-core {FOLLOWED}, but {version} is installed; if your cluster has that "
            f'release, set flux-version = "{version}" in the table [pytest-flux] of conf= or a site file'
        )


def _report_real_release(flux: Flux) -> None:
    """Report a running instance whose release we do not know, or do not support. Raises OSError."""
    _show(describe_newer("the installed Flux", parse_release(flux.getattr("version"))))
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


def _show(line: str) -> None:
    if line and not _host.current().show_other_release(line):
        _print_once(f"pytest-flux: {line}\n")


@functools.cache
def _print_once(line: str) -> None:
    sys.stderr.write(line)
