"""Refuse the user's shell scripts if a sandboxed test starts them with ``subprocess``, outside the sandbox.

Unlike a patch of ``Popen``, an audit hook cannot conflict with other patches. It is installed for the first sandbox.
Fixtures that outlive the test are exempt, because they may build the project on purpose.
"""

from __future__ import annotations

import errno
import functools
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from traceback import walk_stack
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin import activation
from pytest_flux.plugin.session import current
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

__tracebackhide__ = True

_MARKED_COPIES = pytest.StashKey["tuple[str, ...]"]()
"""For a test whose markers ask for a sandbox, the directories of ``sandbox_copy=``."""
_IS_OVER = pytest.StashKey[bool]()


def pytest_flux_before_setup(item: pytest.Item) -> None:
    """A marker protects the test from its start, even if it requests no instance."""
    item.stash[_IS_OVER] = False
    if not any(name.startswith("sandbox") for marker in item.iter_markers("flux") for name in marker.kwargs):
        return
    from pytest_flux.instance.settings import Settings, SettingsError
    from pytest_flux.plugin.instances import inherited_sandbox

    # The fixtures and start() report invalid values.
    with suppress(pytest.UsageError, SettingsError):
        settings = Settings(**inherited_sandbox.of_markers(item))
        if settings.sandbox:
            item.stash[_MARKED_COPIES] = settings.sandbox_copy
            _install_hook()


def pytest_flux_after_start(instance: FluxInstance) -> None:
    """Options, fixtures and keywords can ask for a sandbox too."""
    if instance.settings.sandbox:
        _install_hook()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Stop before the first wider fixture is torn down. The finalizers of the parent run in reverse order."""
    if _install_hook.cache_info().currsize and item.parent is not None:
        # If the test was skipped before its setup, pytest accepts no finalizers.
        with suppress(AssertionError):
            item.parent.addfinalizer(functools.partial(item.stash.__setitem__, _IS_OVER, True))


@functools.cache
def _install_hook() -> None:
    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "subprocess.Popen":
            _check(*arguments)

    sys.addaudithook(hook)


def _check(executable: str, arguments: Sequence[str], cwd: str | None, environ: Mapping[str, str] | None) -> None:
    config = activation.configs[-1] if activation.configs else None
    item = None if config is None else current.current_item(config)
    if item is None or item.stash.get(_IS_OVER, False) or current.is_in_wide_fixture(item.config):
        return
    copies = _copies_of(item)
    if copies is None or _is_called_by_run():
        return
    from pytest_flux.sandbox.scripts import find_script

    try:
        words = [os.fsdecode(word) for word in (executable, *arguments[1:])]
        script = find_script(words, os.path.abspath(os.fsdecode(cwd or ".")), os.get_exec_path(environ), copies)
    except OSError, TypeError, ValueError:
        # subprocess has its own way to report invalid arguments.
        return
    if script is not None:
        raise PermissionError(
            errno.EACCES,
            f"subprocess would run the script {script} outside the sandbox, where it can change real files; "
            "start it, or the program that calls it, with flux_instance.run()",
        )


def _copies_of(item: pytest.Item) -> list[str] | None:
    """The directories that the sandboxes of a test copy; None if it has no sandbox."""
    from pytest_flux.plugin.instances import used_instances

    found = [each.settings.sandbox_copy for each in used_instances.instances_of(item) if each.settings.sandbox]
    if _MARKED_COPIES in item.stash:
        found.append(item.stash[_MARKED_COPIES])
    if not found:
        return None
    return [directory for copies in found for directory in copies]


def _is_called_by_run() -> bool:
    """``run()`` confines its program, unless the test has chosen an instance without a sandbox."""
    from pytest_flux.instance.program_runner import ProgramRunner

    return any(frame.f_code is ProgramRunner.execute.__code__ for frame, _ in walk_stack(None))
