"""``flux_isolate``: a run on a cluster sees only the instances that it starts, or is given by an option.

FLUX_URI is unset, as on a laptop, because tools take the variable for a sign of an allocation. It is a dead address
only if Flux would otherwise fall back to a system instance. Our own features get the hidden address from
``plugin/session/users_flux.py``.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from traceback import format_exception_only

import pytest

from pytest_flux.environment import dead_uri, enclosing_job
from pytest_flux.feature_support.error_chain import chain_of
from pytest_flux.findings import Finding, text
from pytest_flux.instance.errors import InstanceError, ProgramFailed
from pytest_flux.launcher.engine import find_system_socket
from pytest_flux.launcher.role import command_to_hide
from pytest_flux.plugin.features.environ import hiding
from pytest_flux.plugin.features.environ.removed_uri import RemovedUri
from pytest_flux.plugin.session import users_flux
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.system.unpatched import os, subprocess

_INHERITED = "PYTEST_FLUX_INHERITED_URI"
_SLURM_JOB = "SLURM_JOB_ID"
_NO_CONNECTION = r"Unable to connect to Flux|flux_open|/run/flux/local|hidden-by-flux_isolate"
_ON_PURPOSE = "if the suite uses your own instance on purpose, set flux_isolate = false"
_REMEDY = f"run the code inside `with flux_instance.environ():`; {_ON_PURPOSE}"


@pytest.hookimpl(tryfirst=True)
def pytest_flux_before_conftests(config: pytest.Config) -> None:
    """Hide the user's Flux. Raises UsageError."""
    state = state_of(config)
    if state.is_isolated or not options.early_value(config, "isolate"):
        return
    # The controller of pytest-xdist has hidden the address before it started this worker.
    if "PYTEST_XDIST_WORKER" in os.environ and _INHERITED in os.environ:
        state.inherited_uri = os.environ[_INHERITED]
    names = [*enclosing_job.of_task(os.environ), *enclosing_job.of_instance(os.environ)]
    uri = dead_uri.ISOLATED if users_flux.system_uri(config) else None
    hiding.hide(config, {**dict.fromkeys([*names, _INHERITED]), "FLUX_URI": uri})
    state.is_isolated = True
    config.pluginmanager.register(Isolation(config, names), "flux-isolation")
    if uri:
        config.pluginmanager.register(RemovedUri(config), "flux-removed-uri")


# A conftest may have set the option, or loaded our plugin.
pytest_flux_configure = pytest_flux_before_conftests


class Isolation:
    """The plugin of an isolated run, in which the variables with these ``names`` are hidden."""

    def __init__(self, config: pytest.Config, names: list[str]) -> None:
        self._config = config
        self._slurm_job = os.environ.get(_SLURM_JOB)
        self._hidden = users_flux.default_uri(config)
        self._login_socket = "" if users_flux.inherited_uri(config) else find_system_socket(os.environ)
        self._signs = re.compile("|".join([_NO_CONNECTION, "FLUX_URI", *map(re.escape, names)]))

    def pytest_report_header(self) -> str | None:
        """Explain why tests that look for an instance are skipped."""
        if not self._hidden or self._is_instance_given():
            return None
        return f"flux: the environment hides your instance at {self._hidden}"

    def _is_instance_given(self) -> bool:
        """Whether the tests may get the hidden instance. One instance can have many addresses."""
        return any(options.value_of(self._config, name) for name in ("uri", "attach"))

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_setupnodes(self) -> None:
        """Tell local workers the hidden address. The tasks of ``--flux-workers`` get that of their own node."""
        if not options.value_of(self._config, "workers"):
            hiding.hide(self._config, {_INHERITED: users_flux.inherited_uri(self._config)})

    def pytest_flux_hide_slurm_job(self, environ: dict[str, str]) -> None:
        """flux-core asks squeue for the time limit of this job. A test may have set another one on purpose."""
        if environ.get(_SLURM_JOB) == self._slurm_job:
            environ.pop(_SLURM_JOB, None)

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Explain a failure that looks like an attempt to use the hidden instance."""
        if not (phase.failed and self._hidden):
            return
        # Our own errors are about the test's instance.
        if isinstance(phase.error, (InstanceError, ProgramFailed)):
            return
        from pytest_flux.instance import environ_blocks

        errors = chain_of(phase.error)
        finding = self._finding()
        if environ_blocks.is_inside(errors):
            finding = finding._replace(remedy=_ON_PURPOSE)
        if any(map(self._signs.search, [phase.stderr, *_texts_of(errors)])):
            phase.findings.append(finding)
        elif any(map(_is_of_flux_command, errors)):
            phase.findings.append(finding._replace(is_guess=True))

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        """Do the same for a module that uses Flux when it is imported."""
        report = yield
        if report.failed and self._hidden and self._signs.search(f"{report.longrepr}\n{report.capstderr}"):
            report.sections.append(("flux: observed", text.line(self._finding())))
        return report

    def _finding(self) -> Finding:
        remedy = _REMEDY
        if self._login_socket and not self._is_instance_given():
            remedy = (
                f"put `{command_to_hide(self._login_socket)}` before pytest, which hides that instance without a "
                f"dead FLUX_URI (sudo does not work under it); if the test needs an instance, {remedy}"
            )
        return Finding("isolated", f"flux_isolate hides your own instance at {self._hidden}", remedy)


def _texts_of(errors: list[BaseException]) -> Iterator[str]:
    """The messages of errors, and the output of their commands."""
    for error in errors:
        yield from format_exception_only(error)
        if isinstance(error, subprocess.CalledProcessError):
            yield f"{error.stdout} {error.stderr}"


def _is_of_flux_command(error: BaseException) -> bool:
    """Whether `flux` has failed, and its message was discarded."""
    is_silent = isinstance(error, subprocess.CalledProcessError) and error.stderr is None
    return is_silent and re.search(r"['/ ]flux[' ]", str(error)) is not None
