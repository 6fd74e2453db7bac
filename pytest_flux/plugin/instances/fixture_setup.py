"""Provide the instance for a fixture: start one, attach to one, or skip the test with a reason.

Every kind of fixture works out what it wants, and then gets and releases its instance through `_holding`, in the way
that ``provision.py`` decides.

``flux_instance_factory`` starts instances on request, in a test or in a fixture of any scope. The problem: an
instance must end with the test or fixture that requested it. But pytest gives the factory one scope, and does not
tell it who calls it. So we record which fixtures are being set up (`current_request`). A call belongs to the
innermost of them, or if there is none, to the running test.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux import findings
from pytest_flux.client.releases import ask
from pytest_flux.instance import environ_blocks
from pytest_flux.instance.attached import attached_instance, offered_counts
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.settings import COUNTS, DEFINING, describe, non_defaults
from pytest_flux.plugin.instances import rundirs
from pytest_flux.plugin.instances.broker_choice import check_start, require_engine, settle
from pytest_flux.plugin.instances.provision import DETACH, Circumstances, Demand, InstanceSource, Skip, decide
from pytest_flux.plugin.instances.sharing.idleness import names_paths
from pytest_flux.plugin.instances.sharing.leased import KeptLifecycle
from pytest_flux.plugin.instances.sharing.registry import InstanceRegistry, kept_directory
from pytest_flux.plugin.instances.sharing.wide_fixture import WideFixture, package_of
from pytest_flux.plugin.session import users_flux
from pytest_flux.plugin.session.current import current_item, current_request
from pytest_flux.plugin.session.skips import skip
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.plugin.settings.resolve_settings import InstanceRequirements
from pytest_flux.protocol.schedulers import QMANAGER
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from typing import Unpack

    from pytest_flux.instance.settings import Settings, SettingsKeywords
    from pytest_flux.plugin.instances.sharing.pool import Pool
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
    from pytest_flux.plugin.instances.sharing.starter import Maker

__tracebackhide__ = is_plain


def provide(
    pool: Pool, request: pytest.FixtureRequest, given: resolve_settings.Given, *, shared: bool, per_package: bool
) -> Generator[FluxInstance]:
    """The body of every fixture whose value is an instance."""
    item, name = current_item(request.config), request.fixturename or resolve_settings.FIXTURE
    with contextlib.ExitStack() as stack:
        if request.scope != "function" and item is not None and any(map(callable, given.values())):
            stack.enter_context(pool.wide_fixtures.computing_settings(request, item))
        given = {key: value(request) if callable(value) else value for key, value in given.items()}
    package = package_of(item) if per_package and item is not None else None
    with _setting_up(pool, request, lambda test: resolve_settings.of_item(test, name, given), package):
        requirements = resolve_settings.of_request(request, given, item, running=_occupants(pool.held))
        node = package or _node_of(request, requirements.settings)
        if _must_avoid_warm(pool, name, requirements, node):
            requirements = resolve_settings.of_request(request, given, item, running=_occupants(pool.everything()))
        steps = _holding(pool, name, request, node, requirements, shared=shared)
        instance = next(steps)
    yield instance
    _finish(steps)


def _occupants(among: Iterable[PooledInstance]) -> list[Settings]:
    """The settings of the instances that still use a directory of the user's choice."""
    lifecycles = [pooled.instance.lifecycle for pooled in among if names_paths(pooled.instance.settings)]
    return [each.settings for each in lifecycles if each.is_leader_alive()]


def _must_avoid_warm(pool: Pool, name: str, requirements: InstanceRequirements, node: resolve_settings.Node) -> bool:
    """Whether a ``restore=False`` instance waits in a marker's directory, and the fixture needs another instance."""
    if not _occupants(pooled for pooled in pool.everything() if pooled not in pool.held):
        return False
    return (
        requirements.is_fresh
        or pool.find_warm(name, settle(requirements.settings, node.nodeid, pool.config), node) is None
    )


def _finish(steps: Iterator[FluxInstance]) -> None:
    next(steps, None)


def _holding(
    pool: Pool,
    name: str,
    request: pytest.FixtureRequest | None,
    node: resolve_settings.Node,
    requirements: InstanceRequirements,
    *,
    shared: bool = False,
    keywords: resolve_settings.Given | None = None,
) -> Iterator[FluxInstance]:
    """Yield an instance for the fixture of ``request``, or for the test itself if that is None. Then release it.

    This is not a context manager, because the frames of contextlib would appear in the report of a failed start.
    """
    config, item = pool.config, current_item(pool.config)
    settings = settle(requirements.settings, node.nodeid, config)
    settings = config.hook.pytest_flux_adjust_settings(config=config, settings=settings) or settings
    asked = Demand(
        is_wide=request is not None and request.scope != "function",
        is_fresh=requirements.is_fresh,
        is_harmful=requirements.is_harmful,
        is_shared=shared,
        is_of_factory=keywords is not None,
    )
    provision = decide(settings, asked, _circumstances(config, shared=shared))
    if isinstance(provision, Skip):
        skip(*provision)
    if provision.is_for_one_test and asked.is_wide and item is not None:
        pool.wide_fixtures.end_latest_with_test()
    if provision.source is not InstanceSource.ATTACHED:
        require_engine(config, settings)
    make = _maker(config, provision.source)
    if request is None or provision.is_for_one_test:
        # The session has no node id.
        test = name if item is None else item.nodeid
        pooled = pool.start_new(name, settings, "function", node.nodeid or test, item, make)
    elif provision.source is InstanceSource.NEW:
        pooled = pool.start_new(name, settings, request.scope, node.nodeid or name, item, make)
    else:
        pooled = pool.reuse_or_start(name, settings, request.scope, node, item, make, stays_warm=provision.stays_warm)
    pooled.request, pooled.keywords = request, keywords
    pool.add_finalizer(environ_blocks.make_finalizer(pooled.instance.lifecycle, partial(_is_user_uri, pool)))
    try:
        if provision.source is InstanceSource.ATTACHED and requirements.is_fresh and not requirements.is_harmful:
            fact = f"fresh=True has no effect: the test uses the existing instance at {pooled.instance.uri}"
            findings.report(findings.Finding("fresh-ignored", fact, f"for a private instance, {DETACH}"))
        with config.hook.pytest_flux_holding(config=config, pooled=pooled) or contextlib.nullcontext():
            config.hook.pytest_flux_provided(pooled=pooled)
            yield pooled.instance
    finally:
        pool.release(pooled)


def _is_user_uri(pool: Pool, uri: str | None) -> bool:
    """Whether this value of FLUX_URI may lead to the user's own Flux. A fixture may have set that of its instance."""
    is_held = any(pooled.instance.is_running and pooled.instance.uri == uri for pooled in pool.held)
    return not is_held and users_flux.is_reachable_through(pool.config, uri)


@contextlib.contextmanager
def _setting_up(
    pool: Pool,
    request: pytest.FixtureRequest | None,
    requirements_of: Callable[[pytest.Item], InstanceRequirements | None],
    package: pytest.Collector | None = None,
) -> Iterator[None]:
    """Surround the set-up of a fixture, so that the pool can repeat it for a test that wants something else."""
    item = current_item(pool.config)
    if request is None or request.scope == "function" or item is None:
        yield
        return
    # Register the fixture before its set-up. If the set-up fails, pytest caches the error, and the pool can discard
    # only what pytest has cached for registered fixtures.
    fixture = WideFixture(request, requirements_of, item, package)
    pool.wide_fixtures.add(fixture)
    try:
        yield
    except InstanceError:
        # Let pytest cache this error: another start would probably fail in the same way, and take as long.
        raise
    except BaseException:
        # Do not let pytest cache other errors, such as a timeout of this test: the next test must try again.
        fixture.requirements = None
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


def _circumstances(config: pytest.Config, *, shared: bool) -> Circumstances:
    uri = attached_uri(config)
    return Circumstances(
        uri=uri,
        # The hook may create a directory for the workers, so ask it only if the answer matters.
        can_share=shared and uri is None and config.hook.pytest_flux_shared_maker(config=config) is not None,
        keeps_alive=options.value_of(config, "keep_alive"),
        is_repeated=state_of(config).is_repeated,
    )


def _maker(config: pytest.Config, source: InstanceSource) -> Maker | None:
    """A function that attaches to the instance of another process; None if this process starts the instance."""
    if source is InstanceSource.ATTACHED:
        uri = attached_uri(config)
        assert uri is not None
        return partial(attach_to, uri)
    if source is InstanceSource.SHARED:
        attach: Maker = config.hook.pytest_flux_shared_maker(config=config)
        return attach
    if source is InstanceSource.KEPT:
        registry = InstanceRegistry(
            kept_directory(), options.value_of(config, "max_instances"), rundirs.parent_of(config)
        )
        take = partial(registry.lease, lifeline=-1, alone=True)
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
            found = _settings_of(instance, with_counts=not set(wanted).isdisjoint(COUNTS))
        except OSError as error:
            raise InstanceError(f"instance at {uri}: {error}") from None
        if any(name not in found or getattr(settings, name) != found[name] for name in wanted):
            instance.kill()
            values = ", ".join(f"{name}={getattr(settings, name)!r}" for name in wanted)
            has = f"size {found['size']}, {found['clock'] or 'no'} clock"
            if "role" in wanted:
                has += f", role {found['role']}"
            has += "".join(f", {found[name]} {name}" for name in COUNTS if name in found)
            skip(f"{values} was requested, but the instance at {uri} differs ({has})", DETACH)
    if settings.pedantic:
        from pytest_flux.embedded.pedantic.reporter import is_lenient

        if is_lenient(uri):
            instance.kill()
            skip(f"pedantic=True, but the instance at {uri} was started without --pedantic", DETACH)
    return instance


def _settings_of(instance: FluxInstance, *, with_counts: bool) -> dict[str, object]:
    """The settings that can be read from a running instance. Raises OSError."""
    mode = instance.getattr("clock.mode") if "clock.mode" in instance.client.lsattr() else None
    modules = {module["name"] for module in ask(instance.client, "module.list")["mods"]}
    scheduler = None
    if QMANAGER in modules:
        scheduler = "fluxion"
    elif "sched-simple" in modules:
        scheduler = "simple"
    role = "owner" if instance.getattr("security.owner") == str(os.getuid()) else "guest"
    size = instance.lifecycle.client.size
    found: dict[str, object] = {"size": size, "clock": mode, "scheduler": scheduler, "role": role}
    if with_counts:
        found |= offered_counts(instance)
    return found


class FluxInstanceFactory:
    """The type of the ``flux_instance_factory`` fixture."""

    def __init__(self, pool: Pool, config: pytest.Config, name: str = "flux_instance_factory") -> None:
        self._pool = pool
        self._config = config
        self._name = name

    def __repr__(self) -> str:
        instances = [pooled.instance for pooled in self._pool.held if pooled.keywords is not None]
        running = [f"({describe(each.settings)})" for each in instances if each.is_running]
        return f"<FluxInstanceFactory, running: {', '.join(running) or 'none'}>"

    def __call__(self, size: int | None = None, /, **given: Unpack[SettingsKeywords]) -> FluxInstance:
        """Start an instance and wait until it is running. See :class:`Settings` for the keywords."""
        request = current_request(self._config)
        item = current_item(self._config)
        node: Any = item if request is None or request.scope == "function" else request.node
        if uri := attached_uri(self._config):
            skip(f"{self._name} cannot start instances, because this run uses the one at {uri}", DETACH)
        keywords = resolve_settings.with_size(size, given)
        running = _occupants(self._pool.everything())
        settings = resolve_settings.of_node(node, keywords, running=running)

        def requirements_of(test: pytest.Item | None) -> InstanceRequirements:
            # A test's markers do not apply to a caller of wider scope, but each bad day needs a new instance.
            # Nor may a test that asks for a sandbox run without one.
            marked = None if test is None or "sandbox" in given else resolve_settings.of_item(test)
            names = [name for name in ("sandbox", "sandbox_copy") if name not in given]
            sandbox = {name: value for name in names if marked and (value := getattr(marked.settings, name))}
            return InstanceRequirements(replace(settings, **sandbox), is_fresh=state_of(self._config).is_repeated)

        steps = _holding(self._pool, self._name, request, node, requirements_of(item), keywords=keywords)
        with _setting_up(self._pool, request, requirements_of):
            instance = next(steps)
        # Finalizers run in reverse order, so the teardown of earlier fixtures can check what the instance has left.
        self._pool.add_finalizer(partial(_finish, steps))
        return instance
