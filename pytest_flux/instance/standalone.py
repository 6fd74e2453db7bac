"""``pytest_flux.start()``: an instance for scripts and other programs that run outside pytest."""

from __future__ import annotations

import atexit
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from pytest_flux import _host
from pytest_flux.clock import reports
from pytest_flux.embedded import pedantic
from pytest_flux.instance import script_blocks
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.instance.preparation import with_capable_broker
from pytest_flux.instance.settings import Settings, update, with_size
from pytest_flux.launcher import forkserver
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from typing import Unpack

    from pytest_flux.instance.settings import SettingsKeywords

_PASS = "pytest_flux.start() ignores pytest's options, so pass it"


class StandaloneLifecycle(Lifecycle):
    """An instance that is stopped when the program exits, if it is still running."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._until_stop = ExitStack()

    def begin(self) -> None:
        """Start the instance without waiting for it. Raises InstanceError."""
        remedies = {"needs-owner": f"{_PASS} role='guest'"}
        if not (self.settings.pedantic or pedantic.is_enabled()):
            remedies["not-portable"] = f"{_PASS} pedantic=True"
        self.findings.remedies = remedies
        _running.add(self)
        super().begin()

    def enter_block(self, add_variables: Callable[[Mapping[str, str]], dict[str, str]]) -> ExitStack:
        """Outside pytest, the main thread enters the instance."""
        return script_blocks.enter(self, add_variables, _chosen_uri())

    def enter_until_stop(self) -> None:
        """Plain commands get the rights of the user, even if the view of the owner has started the instance."""
        self._until_stop.push(self.enter_block(FluxInstance(lifecycle=self)._entered))

    def leave(self) -> None:
        """The instance that the script has chosen may have shared variables with this one, so enter it again."""
        self._until_stop.close()
        if (uri := _chosen_uri()) and (chosen := _find_running(uri)):
            chosen.enter_until_stop()

    def _end(self) -> str | None:
        kept = super()._end()
        # Outside pytest, only the jumps of the clock are shown.
        for jump in {each.fact: each for each in self.findings.unreported if each.code == "clock-jumped"}.values():
            reports.report(jump)
        _running.discard(self)
        if not _running:
            forkserver.close_unless_kept()
        return kept


_running: set[StandaloneLifecycle] = set()
# Forget the instances in a forked child: they belong to the parent.
os.register_at_fork(after_in_child=_running.clear)


def list_running() -> list[StandaloneLifecycle]:
    """The instances of :func:`start` that have not been stopped."""
    return list(_running)


def _find_running(uri: str) -> StandaloneLifecycle | None:
    return next((each for each in list_running() if each.is_running and each.uri == uri), None)


def _chosen_uri() -> str | None:
    return script_blocks.chosen_uri(lambda uri: _find_running(uri) is not None)


@atexit.register
def _stop_all() -> None:
    for lifecycle in list_running():
        lifecycle.begin_stop()
    for lifecycle in list_running():
        lifecycle.finish_stop()


def start(size: int | None = None, /, **given: Unpack[SettingsKeywords]) -> FluxInstance:
    """Start an instance outside pytest, as in ``with pytest_flux.start(size=4) as flux:``.

    The instance runs until you call ``stop()``, the ``with`` block exits, or Python exits. See :class:`Settings` for
    the keywords. Inside a test, the instance inherits the test's ``sandbox`` and ``sandbox_copy``, unless you pass
    ``sandbox=``. Raises SettingsError for an invalid setting, and InstanceError if the instance fails.

    If the main thread has started it, plain commands reach the instance until ``stop()`` or the end of the ``with``
    block, unless you assign ``FLUX_URI`` yourself.

    Apart from the sandbox, ``start()`` ignores a test's markers and hooks. Of pytest's options, it follows only
    ``flux_embed_sites``, ``--flux-verify``, ``--flux-require`` and ``--flux-findings``. Its instance gets no dump,
    and reports show its findings but not its logs or jobs. The same holds for ``BadDay.instance()``.
    """
    instance = make_standalone(with_size(size, given))
    instance.start()
    return instance


def make_standalone(given: Mapping[str, Any]) -> FluxInstance:
    """Return the instance of :func:`start`, without starting it."""
    keywords = dict(given)
    if "sandbox" not in keywords:
        keywords = _host.current().inherited_sandbox() | keywords
    settings = update(Settings(), keywords, "pytest_flux.start()")
    settings = _host.current().adjust_settings(settings)
    return FluxInstance(lifecycle=StandaloneLifecycle(with_capable_broker(settings)))
