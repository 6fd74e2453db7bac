"""Provide the instance for a fixture: start one, attach to one, or skip the test with a reason.

Every kind of fixture works out what it wants, and then gets and releases its instance through `_holding`.

``flux_instance_factory`` starts instances on request, in a test or in a fixture of any scope. The problem: an
instance must end with the test or fixture that requested it. But pytest gives the factory one scope, and does not
tell it who calls it. So we record which fixtures are being set up (`current_request`). A call belongs to the
innermost of them, or if there is none, to the running test.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Iterator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.client.releases import ask
from pytest_flux.instance import environ_blocks
from pytest_flux.instance.attached import attached_instance, offered_counts
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.settings import COUNTS, DEFINING, describe, non_defaults
from pytest_flux.plugin.instances import rundirs
from pytest_flux.plugin.instances.broker_choice import check_start, require_engine, settle
from pytest_flux.plugin.instances.sharing.idleness import names_paths
from pytest_flux.plugin.instances.sharing.leased import KeptLifecycle
from pytest_flux.plugin.instances.sharing.places import Place
from pytest_flux.plugin.instances.sharing.registry import Store, kept_directory
from pytest_flux.plugin.session import users_flux
from pytest_flux.plugin.session.current import current_item, current_request
from pytest_flux.plugin.session.skips import skip
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.plugin.settings.resolve_settings import Wanted
from pytest_flux.protocol.schedulers import QMANAGER
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from pytest_flux.instance.settings import Settings, SettingsKeywords
    from pytest_flux.plugin.instances.sharing.pool import Maker, Pool

__tracebackhide__ = is_plain
_DETACH = "leave out --flux-uri and --flux-attach"


def provide(
    pool: Pool, request: pytest.FixtureRequest, given: resolve_settings.Given, *, shared: bool
) -> Generator[FluxInstance, None, None]:
    """The body of every fixture whose value is an instance."""
    item, name = current_item(request.config), request.fixturename or resolve_settings.FIXTURE
    given = {key: value(request) if callable(value) else value for key, value in given.items()}
    with _placing(pool, request, lambda test: resolve_settings.of_item(test, name, given)):
        wanted = resolve_settings.of_request(request, given, item, running=_running(pool))
        steps = _holding(pool, name, request, _node_of(request, wanted.settings), wanted, shared=shared)
        instance = next(steps)
    yield instance
    _finish(steps)


def _running(pool: Pool) -> list[Settings]:
    """The settings of the instances that still use a directory of the user's choice."""
    lifecycles = [held.instance.lifecycle for held in pool.held if names_paths(held.instance.settings)]
    return [each.settings for each in lifecycles if each.is_leader_alive()]


def _finish(steps: Iterator[FluxInstance]) -> None:
    next(steps, None)


def _holding(
    pool: Pool,
    name: str,
    request: pytest.FixtureRequest | None,
    node: resolve_settings.Node,
    wanted: Wanted,
    *,
    shared: bool = False,
    keywords: resolve_settings.Given | None = None,
) -> Iterator[FluxInstance]:
    """Yield an instance for the fixture of ``request``, or for the test itself if that is None. Then release it.

    This is not a context manager, because the frames of contextlib would appear in the report of a failed start.
    """
    config, item = pool.config, current_item(pool.config)
    settings = settle(wanted.settings, node.nodeid, config)
    settings = config.hook.pytest_flux_adjust_settings(config=config, settings=settings) or settings
    if not settings.restore and request is not None and request.scope != "function" and state_of(config).is_repeated:
        skip("restore=False keeps one instance, but each bad day needs a new instance", "leave out --flux-bad-days")
    if settings.sandbox and settings.restore:
        # Each test gets empty directories. A hook may have added the setting, so the place does not know that yet.
        wanted = wanted._replace(is_fresh=True)
        if request is not None and request.scope != "function" and item is not None:
            pool.places.latest.wanted = wanted
    # The factory promises a new instance. And never share an instance whose clock can be moved.
    may_reuse, may_share = name != NAME, shared and not wanted.is_fresh and settings.clock is None
    make = _maker(config, settings, shared=may_share) if may_reuse else None
    if make is None:
        require_engine(config, settings)
    scope = "function" if request is None or wanted.is_fresh else request.scope
    if scope != "function" and may_reuse:
        held = pool.take(name, settings, scope, node, item, make)
    else:
        nodeid = node.nodeid or (item.nodeid if item is not None and scope == "function" else name)
        held = pool.acquire(name, settings, scope, nodeid, item, make)
    held.request, held.keywords = request, keywords
    pool.add_finalizer(environ_blocks.make_finalizer(held.instance.lifecycle, partial(_is_user_uri, pool)))
    try:
        with config.hook.pytest_flux_holding(config=config, held=held) or contextlib.nullcontext():
            config.hook.pytest_flux_provided(held=held)
            yield held.instance
    finally:
        pool.release(held)


def _is_user_uri(pool: Pool, uri: str | None) -> bool:
    """Whether this value of FLUX_URI may lead to the user's own Flux. A fixture may have set that of its instance."""
    is_held = any(held.instance.is_running and held.instance.uri == uri for held in pool.held)
    return not is_held and users_flux.is_reachable_through(pool.config, uri)


@contextlib.contextmanager
def _placing(
    pool: Pool, request: pytest.FixtureRequest | None, wanted_by: Callable[[pytest.Item], Wanted | None]
) -> Iterator[None]:
    """Surround the set-up of a fixture, so that the pool can repeat it for a test that wants something else."""
    item = current_item(pool.config)
    if request is None or request.scope == "function" or item is None:
        yield
        return
    # Register the fixture before its set-up. If the set-up fails, pytest caches the error, and the pool can discard
    # only what pytest has cached for registered fixtures.
    place = Place(request, wanted_by, item)
    pool.places.add(place)
    try:
        yield
    except InstanceError:
        # Let pytest cache this error: another start would probably fail in the same way, and take as long.
        raise
    except BaseException:
        # Do not let pytest cache other errors, such as a timeout of this test: the next test must try again.
        place.wanted = None
        raise


def _node_of(request: pytest.FixtureRequest, settings: Settings) -> resolve_settings.Node:
    """The collection node with which an instance ends.

    pytest treats a function outside of classes as a class of its own. The instance of such a function belongs to the
    module, so that other tests of the module can use it once it has been restored.
    """
    node: resolve_settings.Node = request.node
    if request.scope == "class" and isinstance(node, pytest.Item) and settings.restore:
        return node.getparent(pytest.Module) or node
    return node


def _maker(config: pytest.Config, settings: Settings, *, shared: bool) -> Maker | None:
    """A function that attaches to the instance of another process; None if this process starts its own instances."""
    uri = attached_uri(config)
    if settings.sandbox:
        if uri is not None:
            skip(f"sandbox={settings.sandbox!r} was requested, but the instance at {uri} has none", _DETACH)
        # Another process or run has other temporary directories.
        return None
    if uri is not None:
        return lambda settings: attach_to(uri, settings)
    attach: Maker | None = config.hook.pytest_flux_shared_maker(config=config) if shared else None
    if attach is not None:
        require_engine(config, settings)
        return attach
    if options.value_of(config, "keep_alive") and settings.restore:
        require_engine(config, settings)
        store = Store(kept_directory(), options.value_of(config, "max_instances"), rundirs.parent_of(config))
        take = partial(store.lease, lifeline=-1, alone=True)
        return lambda settings: FluxInstance(lifecycle=KeptLifecycle(settings, take))
    return None


def attached_uri(config: pytest.Config) -> str | None:
    """The URI of the instance that the whole run must use; None if there is none. Raises UsageError."""
    uri: str = options.value_of(config, "uri")
    if uri:
        return uri
    if not options.value_of(config, "attach"):
        return None
    uri = users_flux.enclosing_uri(config)
    if not uri:
        raise pytest.UsageError("--flux-attach: FLUX_URI is not set: run pytest inside an instance")
    return uri


def check_run(config: pytest.Config) -> None:
    """Raise UsageError if the options of the run make it impossible to start an instance, or to attach to one."""
    uri, settings = attached_uri(config), resolve_settings.of_run(config)
    if uri is None:
        check_start(settings, config)
        return
    if options.value_of(config, "workers"):
        # Do not try to attach here: each worker attaches on its own host.
        return
    instance = attached_instance(uri, settings)
    try:
        instance.start()
    except (InstanceError, ValueError) as error:
        option = "--flux-uri" if options.value_of(config, "uri") else "--flux-attach"
        raise pytest.UsageError(f"{option}: {str(error).rstrip()}") from None
    finally:
        instance.kill()


def attach_to(uri: str, settings: Settings) -> FluxInstance:
    """Return an object for the instance at ``uri``. Skip the test if that instance has other settings."""
    instance = attached_instance(uri, settings)
    wanted = [name for name in non_defaults(settings) if name in DEFINING]
    if wanted:
        try:
            mode = instance.getattr("clock.mode") if "clock.mode" in instance.client.lsattr() else None
            modules = {module["name"] for module in ask(instance.client, "module.list")["mods"]}
            scheduler = "fluxion" if QMANAGER in modules else "simple" if "sched-simple" in modules else None
            role = "owner" if instance.getattr("security.owner") == str(os.getuid()) else "guest"
            found = {"size": instance.lifecycle.client.size, "clock": mode, "scheduler": scheduler, "role": role}
            if not set(wanted).isdisjoint(COUNTS):
                found |= offered_counts(instance)
        except OSError as error:
            raise InstanceError(f"instance at {uri}: {error}") from None
        if any(name not in found or getattr(settings, name) != found[name] for name in wanted):
            instance.kill()
            values = ", ".join(f"{name}={getattr(settings, name)!r}" for name in wanted)
            has = f"size {found['size']}, {found['clock'] or 'no'} clock" + f", role {role}" * ("role" in wanted)
            has += "".join(f", {found[name]} {name}" for name in COUNTS if name in found)
            skip(f"{values} was requested, but the instance at {uri} differs ({has})", _DETACH)
    if settings.pedantic:
        from pytest_flux.pedantic.reporter import is_lenient

        if is_lenient(uri):
            instance.kill()
            skip(f"pedantic=True, but the instance at {uri} was started without --pedantic", _DETACH)
    return instance


NAME = "flux_instance_factory"


class FluxInstanceFactory:
    """The type of the ``flux_instance_factory`` fixture."""

    def __init__(self, pool: Pool, config: pytest.Config) -> None:
        self._pool = pool
        self._config = config

    def __repr__(self) -> str:
        instances = [held.instance for held in self._pool.held if held.name == NAME]
        running = [f"({describe(each.settings)})" for each in instances if each.is_running]
        return f"<FluxInstanceFactory, running: {', '.join(running) or 'none'}>"

    def __call__(self, size: int | None = None, /, **given: Unpack[SettingsKeywords]) -> FluxInstance:
        """Start an instance and wait until it is running. See :class:`Settings` for the keywords."""
        request = current_request(self._config)
        item = current_item(self._config)
        node: Any = item if request is None or request.scope == "function" else request.node
        if uri := attached_uri(self._config):
            skip(f"{NAME} cannot start instances, because this run uses the one at {uri}", _DETACH)
        keywords = resolve_settings.with_size(size, given)
        settings = resolve_settings.of_node(node, self._config, keywords, running=_running(self._pool))

        def wanted_by(test: pytest.Item | None) -> Wanted:
            # A test's markers do not apply to a caller of wider scope, but each bad day needs a new instance.
            # Nor may a test that asks for a sandbox run without one.
            marked = None if test is None or "sandbox" in given else resolve_settings.of_item(test)
            names = [name for name in ("sandbox", "sandbox_copy") if name not in given]
            sandbox = {name: value for name in names if marked and (value := getattr(marked.settings, name))}
            return Wanted(replace(settings, **sandbox), is_fresh=state_of(self._config).is_repeated)

        steps = _holding(self._pool, NAME, request, node, wanted_by(item), keywords=keywords)
        with _placing(self._pool, request, wanted_by):
            instance = next(steps)
        # Finalizers run in reverse order, so the teardown of earlier fixtures can check what the instance has left.
        self._pool.add_finalizer(partial(_finish, steps))
        return instance
