"""Hide the user's own Flux from a run, which then sees only the instances that it starts or is given by an option.

An allocation is hidden by a dead FLUX_URI. The variable stays set, so that tests which need an allocation fail
instead of being skipped. A system instance needs no variable, so a mount namespace covers its socket. Where that is
not wanted, a dead FLUX_URI hides it from the code that keeps its environment.

Our own features get the hidden addresses from ``plugin/session/users_flux.py``.

The namespace covers ``/run/flux`` and the run directory of each Flux on PATH, but only if a socket exists there. It
is not used if ``--flux-uri`` or ``--flux-attach`` names the system instance.

A test's real brokers and their programs do not get SLURM_JOB_ID, so they do not inherit the time limit of a Slurm
job.
"""

from __future__ import annotations

import sys
from functools import partial

import pytest

from pytest_flux.environment import dead_uri, enclosing_job
from pytest_flux.environment.child_environment import entries
from pytest_flux.instance.setting_table.table import OPTIONS
from pytest_flux.launcher.system_sockets import find_system_sockets
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.isolation import hiding
from pytest_flux.plugin.features.isolation.lifted_cover import LiftedCover
from pytest_flux.plugin.features.isolation.removed_uri import RemovedUri
from pytest_flux.plugin.session import pytest_private, users_flux
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import options
from pytest_flux.sandbox import SandboxError, system_instance
from pytest_flux.system.unpatched import os

_COVERED = "PYTEST_FLUX_COVERED"
"""The variable in which the workers of pytest-xdist get the directories that their controller has covered."""
_BY_VARIABLES = f"{system_instance.ISOLATE_BY}=variables (or flux_isolate_by = variables)"


def wants_namespace(config: pytest.Config) -> bool:
    """Whether a system instance must be covered, if there is one. Raises UsageError."""
    if not options.early_value(config, "isolate") or _method(config) == "variables":
        return False
    # A sweep runs no tests, and could not examine the processes of other runs from a new namespace.
    if options.early_value(config, "sweep"):
        return False
    given = options.early_value(config, "uri")
    if not given and options.early_value(config, "attach"):
        given = users_flux.enclosing_uri(config)
    # If the user gives the system instance to the tests, their commands must find it in its usual place.
    directories = {os.path.realpath(os.path.dirname(path)) for path in find_system_sockets(os.environ)}
    return not given or users_flux.directory_of(given) not in directories


def _method(config: pytest.Config) -> str:
    """The value of ``flux_isolate_by``. The variable overrides the ini file, which is the same on every machine."""
    value, setting = os.environ.get(system_instance.ISOLATE_BY), OPTIONS["isolate_by"]
    if not value or getattr(pytest_private.early_options(config), setting.key, None):
        return str(options.early_value(config, "isolate_by"))
    try:
        return str(setting.kind.parse(value))
    except ValueError as error:
        raise pytest.UsageError(f"{system_instance.ISOLATE_BY}={value}: {error}") from None


def hide(config: pytest.Config, *, with_namespace: bool) -> None:
    """Hide the enclosing and the system instance for as long as the suite's code can run. Raises UsageError."""
    hidden = users_flux.default_uri(config)
    sockets = find_system_sockets(os.environ) if with_namespace else []
    # A worker of pytest-xdist inherits the namespace of its controller.
    covered = _cover(config, sockets) if sockets else entries(os.environ, _COVERED)
    if covered:
        activation.register(config, LiftedCover(config, covered))
    names = [*enclosing_job.to_hide(os.environ), users_flux.INHERITED, _COVERED]
    values: dict[str, str | None] = dict.fromkeys(names)
    if users_flux.default_uri(config):
        values["FLUX_URI"] = dead_uri.ISOLATED
    if any(os.environ.get(name) != value for name, value in values.items()):
        hiding.hide(config, values)
    state_of(config).is_isolated = True
    if hidden:
        activation.register(config, HiddenFlux(config, hidden, covered if sockets else []))
    if users_flux.system_uri(config):
        activation.register(config, RemovedUri(config))


def _cover(config: pytest.Config, sockets: list[str]) -> list[str]:
    """Return the directories that are now covered."""
    try:
        descriptors = system_instance.cover(sockets)
    except SandboxError as error:
        raise pytest.UsageError(f"flux: {error}") from None
    for descriptor in descriptors.values():
        config.add_cleanup(partial(os.close, descriptor))
    users_flux.note_cover(config, descriptors)
    return list(descriptors)


class HiddenFlux:
    """The plugin that tells the user, and the workers of pytest-xdist, about the hidden instance at ``uri``."""

    def __init__(self, config: pytest.Config, uri: str, covered: list[str]) -> None:
        self._config = config
        self._uri = uri
        self._covered = covered
        self._has_loaded_conftests = False
        config.add_cleanup(self._explain_conftest)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_setupnodes(self) -> None:
        """Tell local workers the hidden address. The tasks of ``--flux-workers`` get that of their own node."""
        if not options.value_of(self._config, "workers"):
            covered = os.pathsep.join(self._covered) or None
            uri = users_flux.inherited_uri(self._config)
            hiding.hide(self._config, {users_flux.INHERITED: uri, _COVERED: covered})

    def pytest_flux_command(self) -> None:
        """Note that pytest has got past the first conftests."""
        self._has_loaded_conftests = True

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Any failure or skip may be due to the isolation, because we do not see attempts to connect."""
        if any(terminalreporter.stats.get(outcome) for outcome in ("failed", "error", "skipped")):
            terminalreporter.line(self._advice(), yellow=True)

    def _explain_conftest(self) -> None:
        """If a conftest cannot be imported, there is no summary."""
        if not self._has_loaded_conftests and isinstance(sys.exc_info()[1], Exception):
            print(self._advice(), file=sys.stderr)

    def _advice(self) -> str:
        advice = ["a test that needs Flux must request flux_instance"]
        if self._covered:
            advice.append(f"if the user namespace breaks a test, as it does sudo, set {_BY_VARIABLES}")
        advice.append("to let tests reach your real jobs, set flux_isolate = false")
        return f"flux: your own instance at {self._uri} was hidden: {'; '.join(advice)}"
