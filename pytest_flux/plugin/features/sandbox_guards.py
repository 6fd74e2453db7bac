"""Guard real files against the code of a sandboxed test, which itself runs outside the sandbox.

* The user's shell scripts are refused if the test starts them with ``subprocess``. Fixtures that outlive the test are
  exempt, because they may build the project on purpose. Unlike a patch of ``Popen``, an audit hook cannot conflict
  with other patches. It is installed for the first sandbox.
* While the test function runs, Python code cannot change the files of ``sandbox/existing_files.py``. All fixtures are
  exempt, because they may remove their files while the instance is still running.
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
from pytest_flux.plugin.session.state import state_of
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.settings import Settings
    from pytest_flux.sandbox.existing_files import ExistingFiles

__tracebackhide__ = True

_MARKED = pytest.StashKey["Settings"]()
"""For a test whose markers ask for a sandbox, the settings of that sandbox."""
_FILES = pytest.StashKey["ExistingFiles"]()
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
            item.stash[_MARKED] = settings
            _install_hook()


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Options, fixtures and keywords can ask for a sandbox too."""
    if instance.settings.sandbox:
        _install_hook()
        state = state_of(config)
        if state.item is not None and state.is_called:
            _guard_instance(state.item, instance)


def pytest_flux_before_call(item: pytest.Item) -> None:
    """Start to guard the files that predate the test."""
    if not _install_hook.cache_info().currsize:
        return
    from pytest_flux.plugin.instances import used_instances

    if _MARKED in item.stash:
        _guard_files(item, item.stash[_MARKED], writable=())
    for instance in used_instances.instances_of(item):
        _guard_instance(item, instance)


def _guard_instance(item: pytest.Item, instance: FluxInstance) -> None:
    from pytest_flux.sandbox.policy import Policy

    preparation = instance.lifecycle.run.preparation
    if preparation is not None and preparation.spec.sandbox:
        _guard_files(item, instance.settings, Policy(*preparation.spec.sandbox).writable)


def _guard_files(item: pytest.Item, settings: Settings, writable: Sequence[str]) -> None:
    from pytest_flux.sandbox.link_guard import watch_changes
    from pytest_flux.sandbox.policy import parse_directories

    files = _existing_files(item)
    files.add(parse_directories(settings.sandbox), settings.sandbox_copy, writable)
    if files.has_directories():
        watch_changes()


def _existing_files(item: pytest.Item) -> ExistingFiles:
    """The guard of the present run of a test."""
    from pytest_flux.plugin.instances.start_of_test import find_start
    from pytest_flux.sandbox.existing_files import ExistingFiles, guarded

    state = state_of(item.config)

    def end() -> None:
        guarded.remove(item.stash[_FILES])
        del item.stash[_FILES]

    if _FILES not in item.stash:
        item.stash[_FILES] = ExistingFiles(find_start(item.config), lambda: state.is_called and not state.requests)
        guarded.append(item.stash[_FILES])
        item.addfinalizer(end)
    return item.stash[_FILES]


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
    if _MARKED in item.stash:
        found.append(item.stash[_MARKED].sandbox_copy)
    if not found:
        return None
    return [directory for copies in found for directory in copies]


def _is_called_by_run() -> bool:
    """``run()`` confines its program, unless the test has chosen an instance without a sandbox."""
    from pytest_flux.instance.program_runner import ProgramRunner

    return any(frame.f_code is ProgramRunner.execute.__code__ for frame, _ in walk_stack(None))
