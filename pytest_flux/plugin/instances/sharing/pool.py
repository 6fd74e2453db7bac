"""The instances of one pytest process, and the fixtures that hold them.

The problem: users want one instance for many tests (``--flux-scope=session``), but single tests have markers with
other settings, and a fixture of wide scope has only one value. If such markers were errors, a single one would force
a test suite to start a new instance for each test.

Three ways were open. A fixture of scope ``function`` with a cache of instances is simplest, but then users' own
fixtures of wide scope could not use it. Parametrizing every test by the settings of its instance lets pytest do the
work, but changes the ids of tests. So we do what pytest does when a parameter changes. Before a test that needs other
settings, the fixture (a `WideFixture`) is torn down, together with the fixtures that depend on it. Its instance is
not stopped: it stays *warm* in the pool. When the fixture is set up again, it takes a warm instance with the right
settings, if there is one.

What must stay true:

* When a teardown returns, nothing that the test or fixture started is running, and every path that it named is free.
  Only idle instances in our own directories stop in the background (``idleness.py``).
* An instance is in one list: `held` by a fixture, warm in `_idle`, or stopping. Only one fixture holds it.
* A warm instance belongs to the node (module, session, ...) that it was started for, and is stopped with that node.
* After a test, its instance is compared with its baseline, before another test gets the instance.
* A test that harms its instance on purpose (``recovery=``, ``fresh=True``) gets an instance that never becomes warm.
* A fixture whose set-up has failed is a `WideFixture` as well: pytest caches the error, but the next test may need
  other settings.
* An instance with ``restore=False`` becomes warm in any condition, but only its own fixture takes it back.
* An error in restoring or stopping an instance is reported for a test that has used it, and affects no other.
* Each call of the hook ``pytest_flux_instance_started`` is followed by one of ``pytest_flux_instance_stopped``.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

import pytest

from pytest_flux import findings
from pytest_flux.findings.codes import ERROR
from pytest_flux.instance import environ_blocks
from pytest_flux.instance.attached import AttachedLifecycle
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.instance.settings import Settings
from pytest_flux.plugin.instances import rundirs
from pytest_flux.plugin.instances.broker_choice import with_broker_path
from pytest_flux.plugin.instances.sharing.baseline import Baseline
from pytest_flux.plugin.instances.sharing.command import command_of, remove_command
from pytest_flux.plugin.instances.sharing.idleness import is_idle
from pytest_flux.plugin.instances.sharing.late_fixtures import Snapshot, depends_on, is_late
from pytest_flux.plugin.instances.sharing.leased import KeptLifecycle, SharedLifecycle
from pytest_flux.plugin.instances.sharing.marks import Marks
from pytest_flux.plugin.instances.sharing.pooled_instance import InstanceKey, PooledInstance
from pytest_flux.plugin.instances.sharing.roles import Role, Roles
from pytest_flux.plugin.instances.sharing.wide_fixture import WideFixtures
from pytest_flux.plugin.session.current import (
    add_finalizer,
    current_item,
    current_request,
    is_subtest,
    is_teardown,
    surroundings,
    tear_down,
)
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.plugin.verdict import filters
from pytest_flux.protocol.errors import FluxError

__tracebackhide__ = is_plain
# The maximum number of instances that stop in the background at a time. More would slow down the running tests.
_MAX_STOPPING = 4
_AFTER_REPLACEMENT = "fixture teardown failed on the instance that replaced the one of this test: "

Maker = Callable[[Settings], FluxInstance]


class LateError(NamedTuple):
    """An error that was found only after its test had ended."""

    item: pytest.Item | None
    nodeid: str
    text: str


def make_instance(settings: Settings, config: pytest.Config, *, has_own_command: bool = False) -> FluxInstance:
    """Create an instance without starting it."""
    lifecycle = Lifecycle(
        settings,
        keep=options.value_of(config, "keep") != "no",
        # If dumps are wanted, keep the state on disk, because rank 0 may die.
        durable=options.value_of(config, "dump") != "no",
        trace=options.value_of(config, "pmi_trace"),
        parent=rundirs.parent_of(config),
        command=None if has_own_command else command_of(config),
    )
    return FluxInstance(lifecycle=lifecycle)


class Pool:
    """All instances of a pytest process. There is one pool, made on first use."""

    def __init__(self, config: pytest.Config) -> None:
        self.config = config
        self.held: list[PooledInstance] = []
        # The instance that all tests run inside. No fixture holds it, and it is neither restored nor replaced.
        self.enclosing: PooledInstance | None = None
        # The instances that the teardown of the current test has given up. Its outcome is decided only afterwards.
        self.released: list[PooledInstance] = []
        # The instance whose fixtures are being torn down because it has been replaced.
        self.replaced: PooledInstance | None = None
        self.roles = Roles(config)
        self.wide_fixtures = WideFixtures(config, self.roles, self._prepare_fixtures)
        self._is_strict: bool = options.value_of(config, "strict")
        self._kept = options.value_of(config, "keep")
        self._saves_files = self._kept != "no" or options.value_of(config, "dump") != "no"
        self._stopping: list[tuple[PooledInstance, pytest.Item | None]] = []
        self._late: list[LateError] = []
        # The instances for which only the first of the hooks has been called, each with its node id.
        self._announced: dict[FluxInstance, str] = {}
        self.marks = Marks(config)
        self._after_teardown = contextlib.ExitStack()
        # The leaks of the current test that were found while its fixtures were torn down.
        self._leaks: list[str] = []
        # The instances as they were before each wide fixture that the current test has set up late.
        self._snapshots: dict[tuple[PooledInstance, pytest.FixtureRequest], Snapshot] = {}
        # Instances that were started before their test, and the environment and working directory that all of them
        # have.
        self._ready: list[FluxInstance] = []
        self._surroundings = surroundings()
        # Warm instances, least recently used first, and the collection nodes at whose end they are stopped.
        self._idle: list[PooledInstance] = []
        self._nodes: set[resolve_settings.Node] = set()
        self._limit: int = max(options.value_of(config, "max_instances"), 1)
        # Whether an instance of wide scope was started since the last call of start_next().
        self._has_grown = False

    # -- starting

    def set_enclosing(self, name: str, instance: FluxInstance) -> None:
        """Take over the running instance of ``--flux-environ=session``."""
        self.enclosing = PooledInstance(name, instance, "session", name)
        # This only tells the plugins that were registered after the start.
        instance.start()
        self._announced[instance] = name
        self.config.hook.pytest_flux_instance_started(config=self.config, instance=instance, nodeid=name)
        if instance.lifecycle.pid is None:
            self.marks.add_attached(instance.lifecycle)

    def start_new(
        self, name: str, settings: Settings, scope: str, nodeid: str, item: pytest.Item | None, make: Maker | None
    ) -> PooledInstance:
        """Start an instance, or take one that was started in advance. Raises InstanceError."""
        instance = self._prestarted_or_new(settings, item) if make is None else make(settings)
        baseline = None
        instance.lifecycle.is_of_fixture = True
        if isinstance(instance.lifecycle, KeptLifecycle):
            baseline = self._restore_kept(instance, instance.lifecycle, nodeid)
        else:
            self._start(instance, nodeid)
        pooled = PooledInstance(name, instance, scope, nodeid)
        pooled.user, pooled.baseline = item, baseline
        if isinstance(instance.lifecycle, SharedLifecycle) and not instance.lifecycle.lease.is_new:
            pooled.mark_log()
        if pooled.keeps_state:
            self.marks.keep_programs_of(instance.lifecycle, pooled.name)
        self.held.append(pooled)
        if scope != "function":
            pooled.remember()
        return pooled

    def add_finalizer(self, finalizer: Callable[[], None]) -> None:
        """Call ``finalizer`` at the teardown of the current fixture or test, even if that has already begun."""
        if is_teardown(self.config) and current_request(self.config) is None:
            self._after_teardown.callback(finalizer)
        else:
            add_finalizer(self.config, finalizer)

    def _restore_kept(self, instance: FluxInstance, kept: KeptLifecycle, nodeid: str) -> Baseline:
        """Restore an instance that was used before. If that or the hook fails, take another. Raises InstanceError."""
        while not kept.is_new:
            baseline = _restore_saved(instance, kept.baseline)
            if baseline is None:
                kept.discard()
            elif self._call_started(instance, nodeid, used=kept):
                return baseline
            kept.renew()
        self._start(instance, nodeid)
        baseline = Baseline(instance)
        baseline.save(kept.baseline)
        return baseline

    def find_warm(self, name: str, settings: Settings, node: resolve_settings.Node) -> PooledInstance | None:
        """The warm instance that the fixture ``name`` would get for these settings."""
        return _find(self._idle, _key_of(settings, name), node)

    def reuse_or_start(
        self,
        name: str,
        settings: Settings,
        scope: str,
        node: resolve_settings.Node,
        item: pytest.Item | None,
        make: Maker | None,
        *,
        stays_warm: bool,
    ) -> PooledInstance:
        """Restore and return a warm instance with these settings, or start a new one. Raises InstanceError."""
        pooled = self.find_warm(name, settings, node) if stays_warm else None
        if pooled is not None:
            self._idle.remove(pooled)
            pooled.name = name
            pooled.instance.settings = settings
            self.held.append(pooled)
            self.prepare(pooled, item)
            return pooled
        self._make_room()
        pooled = self.start_new(name, settings, scope, node.nodeid or name, item, make)
        pooled.node = node if stays_warm else None
        pooled.key = _key_of(settings, name)
        self._has_grown = make is None
        if node not in self._nodes:
            self._nodes.add(node)
            node.addfinalizer(lambda: self._stop_warm_of(node))
        return pooled

    def _make_room(self) -> None:
        """Stop warm instances until there is room for one more."""
        for pooled in [pooled for pooled in self._idle if not pooled.keeps_state]:
            if not self._has_room():
                self._stop_warm(pooled, None)

    def _has_room(self) -> bool:
        """Whether the limit allows another instance of wide scope."""
        return sum(pooled.scope != "function" and not pooled.is_stopped for pooled in self.everything()) < self._limit

    def _stop_warm_of(self, node: resolve_settings.Node) -> None:
        """Stop the warm instances of a collection node that is being torn down."""
        self._nodes.discard(node)
        for pooled in [pooled for pooled in self._idle if pooled.node is node]:
            self._stop_warm(pooled, current_item(self.config))

    def _stop_warm(self, pooled: PooledInstance, item: pytest.Item | None) -> None:
        self._idle.remove(pooled)
        with self._reporting_late(pooled, pooled.last or item):
            self._stop(pooled, item)

    @contextlib.contextmanager
    def _reporting_late(self, pooled: PooledInstance, item: pytest.Item | None, preface: str = "") -> Iterator[None]:
        """Report an error as one of the teardown of ``item``, instead of raising it in the current test."""
        try:
            yield
        except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001 - of hooks and fixtures as well
            pooled.is_log_shown = isinstance(error, InstanceError) and not preface
            self._late.append(LateError(item, pooled.nodeid, f"{preface}{type(error).__name__}: {error}"))

    def _start(self, instance: FluxInstance, nodeid: str) -> None:
        hook = self.config.hook
        try:
            instance.start()
        except InstanceError as error:
            hook.pytest_flux_instance_failed(
                config=self.config, settings=instance.settings, error=error, nodeid=nodeid
            )
            raise
        self._call_started(instance, nodeid)

    def _call_started(self, instance: FluxInstance, nodeid: str, used: KeptLifecycle | None = None) -> bool:
        """Call the hook for an instance that enters the pool, and return whether the instance can stay.

        On a ``used`` instance, the hook meets its own earlier results, so its failure only discards the instance.
        """
        hook = self.config.hook
        # What the hook starts belongs to the instance, which may outlive the current test or fixture.
        instance.lifecycle.started_by = None
        self._announced[instance] = nodeid
        try:
            hook.pytest_flux_instance_started(config=self.config, instance=instance, nodeid=nodeid)
        except BaseException as error:
            if used is not None and _is_own_failure(error):
                used.discard()
                self._call_stopped_quietly(instance)
                return False
            # Kill the instance: after this error, no fixture will hold it.
            instance.lifecycle.end_faults()
            instance.kill()
            self._call_stopped_quietly(instance)
            raise
        if instance.lifecycle.pid is not None:
            self.marks.add_instance(instance.lifecycle)
        else:
            self.marks.add_attached(instance.lifecycle)
        return True

    def _prestarted_or_new(self, settings: Settings, item: pytest.Item | None) -> FluxInstance:
        others = () if item is None else [pooled.instance for pooled in self.of_fixtures(item)]
        if settings.role == "guest" and any(each.is_running and each.settings.role == "guest" for each in others):
            # A guest's `flux` finds its instance without any variable, so one command cannot serve two guests.
            return make_instance(settings, self.config, has_own_command=True)
        if surroundings() == self._surroundings:
            for instance in self._ready:
                if instance.settings == settings:
                    self._ready.remove(instance)
                    return instance
        return make_instance(settings, self.config)

    def prestart(self, wanted: list[Settings]) -> None:
        """Start instances with these settings in advance. Kill unused instances that have other settings."""
        spare, here = self._ready, surroundings()
        usable = list(spare) if here == self._surroundings else []
        self._ready, self._surroundings = [], here
        for settings in wanted:
            if settings.sandbox_copy:
                # The copy would lack the files that fixtures write in the meantime.
                continue
            match = next((instance for instance in usable if instance.settings == settings), None)
            if match is not None:
                usable.remove(match)
                spare.remove(match)
            else:
                try:
                    match = make_instance(settings, self.config)
                    match.lifecycle.begin()
                except Exception:  # noqa: BLE001 - the test that needs the instance will try again, and report it
                    continue
            self._ready.append(match)
        for instance in spare:
            instance.keep = False
            instance.kill()

    def start_next(self, upcoming: Callable[[], Iterable[tuple[Settings, resolve_settings.Node]]]) -> None:
        """If an instance of wide scope has been started, start the next one in advance, if there is room."""
        if not self._has_grown:
            return
        self._has_grown = False
        if not self._has_room():
            return
        for settings, node in upcoming():
            if _find(self.everything(), _key_of(settings, resolve_settings.FIXTURE), node) is None:
                self.prestart([settings])
                return

    # -- between tests

    def used_by(self, item: pytest.Item) -> Iterator[PooledInstance]:
        """The instances that a test uses."""
        yield from self.of_fixtures(item)
        if self.enclosing is not None:
            yield self.enclosing

    def of_fixtures(self, item: pytest.Item) -> Iterator[PooledInstance]:
        """The instances that a test has from its fixtures."""
        requested = (pooled for pooled in list(self.held) if pooled.is_requested_by(item))
        return (pooled for pooled in requested if self.roles.of(pooled, item) is not Role.UNUSED)

    def before(self, item: pytest.Item) -> None:
        """Prepare instances of wide scope for a test: tear down unsuitable ones, and replace broken ones."""
        self.released.clear()
        self._snapshots.clear()
        self.marks.switch_to(None)
        if self.enclosing is not None:
            # An earlier test may have shut it down.
            with contextlib.suppress(OSError, InstanceError):
                self.enclosing.begin_records()
        self.wide_fixtures.begin_test(item)

    def _prepare_fixtures(self, item: pytest.Item, names: set[str]) -> None:
        # Replace all before the first teardown, which may use several instances.
        with contextlib.ExitStack() as afterwards:
            for pooled in self._wide_of(names):
                pooled.notice_stop()
                if not pooled.suits(item):
                    self._replace(pooled, item.nodeid)
                    afterwards.callback(self._set_up_again, pooled)
        for pooled in self._wide_of(names):
            self.prepare(pooled, item)
            if self.roles.of(pooled, item) is not Role.UNUSED:
                self.config.hook.pytest_flux_provided(pooled=pooled)

    def _wide_of(self, names: set[str]) -> list[PooledInstance]:
        """The instances of wide scope that these fixtures hold."""
        return [pooled for pooled in self.held if pooled.scope != "function" and pooled.fixture in names]

    def prepare(self, pooled: PooledInstance, item: pytest.Item | None) -> None:
        """Replace an instance that an earlier test has broken. Record where the log of this test begins."""
        pooled.user = item
        if not pooled.is_usable:
            self._replace(pooled, pooled.nodeid if item is None else item.nodeid)
        elif not pooled.is_new:
            pooled.begin_records()
        pooled.remember()

    def _replace(self, pooled: PooledInstance, nodeid: str) -> None:
        """Start a new instance in place of one that does not suit a test. Raises InstanceError."""
        lifecycle = pooled.instance.lifecycle
        pooled.replaced_after.append(nodeid if pooled.last is None else pooled.last.nodeid)
        if pooled.is_stopped and isinstance(lifecycle, AttachedLifecycle) and not pooled.broken:
            # stop() has only disconnected, and another run may have leased the instance since then.
            return
        self.config.hook.pytest_flux_before_stop(config=self.config, pooled=pooled)
        pooled.baseline = None
        pooled.instance.keep = self._is_kept(pooled)
        must_stop = pooled.needs_stop and not pooled.broken
        # If the start fails, the next test tries again.
        pooled.broken = pooled.broken or "it could not be replaced"
        with self._reporting_late(pooled, pooled.last):
            self._end_replaced(pooled, must_stop=must_stop)
        lifecycle.renew()
        self._settle_files(pooled)
        pooled.failed = pooled.is_log_shown = False
        self._start(pooled.instance, nodeid)
        pooled.reset()
        pooled.remember()

    def _end_replaced(self, pooled: PooledInstance, *, must_stop: bool) -> None:
        """End an instance before its replacement starts. Raises InstanceError."""
        lifecycle, error = pooled.instance.lifecycle, None
        try:
            if must_stop:
                # A kill could lose what the instance has not yet written to its statedir.
                lifecycle.stop(is_patient=True)
            elif isinstance(lifecycle, KeptLifecycle):
                lifecycle.discard()
            else:
                lifecycle.kill()
        except InstanceError as raised:
            error = raised
            raise
        finally:
            self._call_stopped(pooled.instance, pooled.nodeid, error)

    def _set_up_again(self, pooled: PooledInstance) -> None:
        """Tear down the fixture of a replaced instance, and the fixtures that depend on it.

        pytest then sets them up again, so that they prepare the new instance as they had prepared the old one. The
        teardown comes after the replacement, because it may need a running instance.
        """
        if pooled not in self.held:
            return
        assert pooled.request is not None
        if pooled.baseline is not None:
            pooled.baseline.is_due = True
        self.replaced = pooled
        try:
            with self._reporting_late(pooled, pooled.last or current_item(self.config), _AFTER_REPLACEMENT):
                tear_down(pooled.request)
        finally:
            self.replaced = None

    def after_fixture_ran(self, request: pytest.FixtureRequest) -> None:
        """Let a fixture of wide scope define the state of its own instances, even if its set-up has failed."""
        self.roles.note_setup(request)
        self._attribute_stops(request)
        for pooled in self.held:
            # Skip the fixtures that only provide an instance: the baseline already includes their work.
            if pooled.request is request and pooled.name != request.fixturename:
                self._extend_baseline(pooled, request)

    def _attribute_stops(self, request: pytest.FixtureRequest | None) -> None:
        """Look for stops and restarts by the fixture whose code has just run, or by the test if that is None."""
        for pooled in self.held:
            if pooled.scope != "function":
                pooled.attribute_stops(None if request is None or request.scope == "function" else request)

    def extend_baselines(self, request: pytest.FixtureRequest) -> None:
        """After the set-up of a fixture of wide scope, add its changes to the baselines of other instances."""
        self.marks.switch_to(current_request(self.config))
        for pooled in self.held:
            if pooled.request is not request:
                self._extend_baseline(pooled, request)

    def _extend_baseline(self, pooled: PooledInstance, request: pytest.FixtureRequest) -> None:
        if pooled.scope == "function" or pooled.keeps_state or not pooled.is_usable or pooled.is_finished:
            return
        snapshot = self._snapshots.pop((pooled, request), None)
        if snapshot is not None and depends_on(request, pooled):
            snapshot = None
        with pooled.breaking_on_error():
            keeps_jobs = is_subtest(self.config) or (snapshot is not None and snapshot.has_same_submissions())
            if pooled.instance.is_running and not keeps_jobs:
                # The fixture's jobs are not the test's. But if the test is already running, keep its jobs.
                pooled.instance.lifecycle.record_jobs(skip_existing=True)
            if pooled.baseline is not None:
                with contextlib.suppress(FluxError, OSError):
                    roll_back = pooled.baseline.adopt(request, None if snapshot is None else snapshot.state)
                    # The work of the fixture that has started the instance stays, for example in its statedir.
                    request.addfinalizer(
                        partial(self._roll_back, pooled, None if pooled.request is request else roll_back)
                    )

    def _roll_back(self, pooled: PooledInstance, roll_back: Callable[[], None] | None) -> None:
        """When a fixture of wide scope ends, report leftovers, and return to the baseline from before its set-up."""
        if pooled.user is not None and is_teardown(self.config):
            self.announce_release(pooled)
            self._leaks += self._check(pooled)
            pooled.end_use()
        if roll_back is not None:
            roll_back()
            if pooled.baseline is not None:
                # This may be the baseline of a replacement, which the teardown is about to change.
                pooled.baseline.is_due = True

    def restore_before_fixture(self, request: pytest.FixtureRequest) -> None:
        """Restore instances after one fixture of wide scope has ended, before another one is set up in its place."""
        environ_blocks.end_abandoned()
        self._attribute_stops(current_request(self.config))
        for pooled in [pooled for pooled in self.held if pooled.scope != "function"]:
            self._check_after_fixtures(pooled)
            if pooled.keeps_state or not pooled.is_usable or pooled.is_finished:
                continue
            if late := is_late(self.config):
                self._snapshots[pooled, request] = Snapshot(pooled)
            if pooled.baseline is not None:
                pooled.baseline.expect(request, is_late=late)
        self.marks.end_expired()
        self.marks.switch_to(request)

    def after(self, item: pytest.Item) -> list[str]:
        """After a test, check the instances of wide scope. Tear down fixtures whose instance was for this test only.

        Return what the test has left behind.
        """
        try:
            return self._check_and_release(item)
        finally:
            environ_blocks.end_abandoned()
            self.marks.expire(None)
            self.marks.end_expired()

    def _check_and_release(self, item: pytest.Item) -> list[str]:
        leaks, self._leaks = self._leaks, []
        for pooled in [pooled for pooled in self.everything() if pooled.scope != "function" and not pooled.broken]:
            if pooled.instance.lifecycle.run.failed_brokers():
                # Blame this test even if it does not use the instance: the brokers died while the test was running.
                pooled.user = item
            if pooled.user is item:
                leaks += self._check(pooled)
                pooled.end_use()
            else:
                self._check_after_fixtures(pooled)
        with self._after_teardown:
            self.wide_fixtures.end_test()
        return leaks

    def _check_after_fixtures(self, pooled: PooledInstance) -> None:
        """Remove what fixtures of wide scope have left behind since the last test. No test is to blame for that."""
        pooled.notice_stop()
        if pooled.baseline is not None and pooled.baseline.is_due:
            self._check(pooled)

    def _check(self, pooled: PooledInstance) -> list[str]:
        pooled.notice_stop()
        if pooled.is_spent and not pooled.broken:
            # A restart is no leak, but a crash after it is one, as in any shared instance.
            died = sorted(pooled.instance.lifecycle.run.failed_brokers().items())
            crashes = [f"broker {rank} exited with code {code}" for rank, code in died if code]
            pooled.broken = "; ".join(crashes)
            return [f"{pooled.name}: {crash}" for crash in crashes]
        if pooled.baseline is None or not pooled.is_usable:
            return []
        with pooled.breaking_on_error():
            self.config.hook.pytest_flux_before_restore(pooled=pooled)
            # Do not archive the jobs that the restoration purges.
            pooled.instance.lifecycle.history.stop_archiving()
            result = pooled.baseline.check()
            pooled.broken = result.broken
            when = (
                f"during {pooled.user.nodeid}" if pooled.user and is_teardown(self.config) else "by another fixture"
            )
            pooled.lost_jobs = {
                jobid: f"{what} {when}" for jobid, what in result.lost_jobs.items()
            } | pooled.lost_jobs
            return [f"{pooled.name}: {leak}" for leak in result.leaks]
        return [f"{pooled.name}: {pooled.broken}"]

    def report_leaks(self, leaks: list[str]) -> None:
        """Report what the current test has left behind. With ``--flux-strict``, that is an error."""
        if not leaks or current_item(self.config) is None:
            return
        for leak, count in Counter(leaks).items():
            findings.report(findings.Finding("leaked-state", leak if count == 1 else f"{leak} ({count} times)"))
        if self._is_strict:
            # Use a single line, because pytest's summary shows only the first one.
            pytest.fail(f"flux: leaked state: {'; '.join(leaks)}", pytrace=False)

    def are_leaks_errors(self) -> bool:
        """Whether leaked state fails the teardown of the current test."""
        return self._is_strict or filters.kinds_of(self.config, current_item(self.config))["leaked-state"] == ERROR

    # -- stopping

    def announce_release(self, pooled: PooledInstance, *, failed: bool = False) -> None:
        """During a teardown, let reports look at an instance for the last time before it is restored or stopped."""
        item = current_item(self.config)
        if item is not None and is_teardown(self.config) and pooled not in self.released:
            self.released.append(pooled)
            self.config.hook.pytest_flux_before_release(item=item, pooled=pooled, failed=failed)

    def release(self, pooled: PooledInstance) -> None:
        """Keep an instance warm, or stop it. Raises InstanceError if brokers have died."""
        # After a second ^C has interrupted the teardown, close() has already stopped the instance.
        if pooled not in self.held:
            return
        if is_teardown(self.config):
            self.announce_release(pooled)
            self._release(pooled)
        else:
            # The fixture makes way for another one, during the set-up of a test that may never have used it.
            with self._reporting_late(pooled, pooled.last or current_item(self.config)):
                self._release(pooled)

    def _release(self, pooled: PooledInstance) -> None:
        leaks: list[str] = []
        if pooled.user is not None and pooled.scope != "function":
            leaks = self._check(pooled)
            pooled.end_use()
        else:
            self._check_after_fixtures(pooled)
        self.held.remove(pooled)
        is_sound = pooled.is_usable and not pooled.instance.lifecycle.run.failed_brokers()
        if pooled.node in self._nodes and (is_sound or pooled.keeps_state):
            pooled.instance.lifecycle.release_command()
            self._idle.append(pooled)
        else:
            # A broken instance is removed before the outcome of this teardown is decided.
            pooled.failed |= bool(leaks) and self.are_leaks_errors()
            self._stop(pooled, current_item(self.config), is_reported=bool(leaks))
        self.report_leaks(leaks)

    def _stop(self, pooled: PooledInstance, item: pytest.Item | None, *, is_reported: bool = False) -> None:
        instance = pooled.instance
        self.marks.expire(instance.lifecycle)
        try:
            self.config.hook.pytest_flux_before_stop(config=self.config, pooled=pooled)
        except BaseException:
            # The instance is in no list any more.
            self._kill(pooled)
            self._call_stopped_quietly(instance)
            raise
        died = instance.lifecycle.run.failed_brokers()
        if pooled.broken or (died and is_reported):
            # Do not report the failure again: it was reported for the test that caused it.
            self._kill(pooled)
            self._call_stopped(instance, pooled.nodeid, None)
        elif died:
            instance.lifecycle.begin_teardown()
            self._finish(pooled)
        else:
            # Record the instance first, so that it is killed at the end of the run if we are interrupted here.
            self._stopping.append((pooled, pooled.last or item))
            try:
                # An error of the shutdown must be known before the files of a passing test are discarded.
                must_wait = (self._saves_files and pooled.needs_stop) or not is_idle(instance.lifecycle)
            finally:
                instance.lifecycle.begin_teardown()
            if must_wait:
                instance.lifecycle.await_stop()

    def _is_kept(self, pooled: PooledInstance) -> bool:
        """Whether the directory of an instance is kept."""
        return self._kept == "all" or (self._kept == "failed" and pooled.failed)

    def _kill(self, pooled: PooledInstance) -> None:
        pooled.instance.keep = self._is_kept(pooled)
        pooled.instance.lifecycle.end_use()
        pooled.instance.kill()
        self._settle_files(pooled)

    def _settle_files(self, pooled: PooledInstance) -> None:
        """Decide on the directories of the user's own stops, which came before the outcome of the test was known."""
        pooled.instance.lifecycle.settle_kept(keep=self._kept != "failed" or pooled.failed)

    def _finish(self, pooled: PooledInstance) -> None:
        instance, nodeid = pooled.instance, pooled.nodeid
        instance.keep = self._is_kept(pooled)
        try:
            instance.lifecycle.finish_stop()
        except InstanceError as error:
            self._call_stopped(instance, nodeid, error)
            raise
        self._settle_files(pooled)
        self._call_stopped(instance, nodeid, None)

    def _call_stopped(self, instance: FluxInstance, nodeid: str, error: Exception | None) -> None:
        # After a replacement has failed to start, the hook has already been called.
        if self._announced.pop(instance, None) is not None:
            hook: Any = self.config.hook
            hook.pytest_flux_instance_stopped(config=self.config, instance=instance, error=error, nodeid=nodeid)

    def _call_stopped_quietly(self, instance: FluxInstance) -> None:
        """Call the hook while another error is being raised, or when no test is left to report an error for."""
        try:
            self._call_stopped(instance, self._announced.get(instance, ""), None)
        except (Exception, pytest.fail.Exception, pytest.skip.Exception) as error:  # noqa: BLE001 - of the hook
            state_of(self.config).print_now(f"pytest-flux: pytest_flux_instance_stopped has raised {error!r}")

    def collect(self, *, everything: bool = False) -> list[LateError]:
        """Finish the stops that have completed, or all stops, and return their errors."""
        must_wait = len(self._stopping) > _MAX_STOPPING
        for entry in list(self._stopping):
            pooled, item = entry
            is_busy = pooled.instance.lifecycle.run.is_stopping and not must_wait
            if not everything and (is_busy or self._awaits_outcome(pooled)):
                continue
            # Remove the entry first, so that it is finished only once even if a hook raises an error.
            self._stopping.remove(entry)
            with self._reporting_late(pooled, item):
                self._finish(pooled)
        late, self._late = self._late, []
        return late

    def _awaits_outcome(self, pooled: PooledInstance) -> bool:
        """Whether the outcome of the current teardown decides if the directory of a stopped instance is kept."""
        has_failed = pooled.failed or any(pooled.instance.lifecycle.run.failed_brokers().values())
        has_files = pooled.needs_stop or pooled.instance.kept_at is not None
        return self._kept == "failed" and has_files and pooled in self.released and not has_failed

    def stop_enclosing(self) -> None:
        """Shut down the instance that the tests ran inside, if there is one. Raises InstanceError."""
        pooled, self.enclosing = self.enclosing, None
        if pooled is not None:
            pooled.instance.lifecycle.begin_teardown()
            self._finish(pooled)

    def everything(self) -> list[PooledInstance]:
        """The running instances: those that fixtures hold, and warm ones."""
        return [*self.held, *self._idle]

    def close(self) -> None:
        """Kill all remaining instances: unused ones and, after ^C, those of tests."""
        environ_blocks.end_abandoned()
        self.prestart([])
        remaining = [*self.everything(), *(pooled for pooled, _ in self._stopping)]
        for pooled in remaining:
            self._kill(pooled)
        self.held.clear()
        self._idle.clear()
        self._stopping.clear()
        self.marks.close()
        remove_command(self.config)
        for pooled in remaining:
            self._call_stopped_quietly(pooled.instance)


def _restore_saved(instance: FluxInstance, path: str) -> Baseline | None:
    """Restore a kept instance to the baseline in a file, and return that; None if the instance is unusable."""
    # The instance may have been killed, or its baseline may be missing.
    with contextlib.suppress(InstanceError, FluxError, OSError, ValueError):
        if not instance.is_suspended:
            instance.start()
            baseline = Baseline(instance, path)
            if not baseline.check().broken:
                return baseline
    return None


def _is_own_failure(error: BaseException) -> bool:
    """Whether a hook has failed, as opposed to skipping the test, ending the run or being interrupted."""
    if isinstance(error, pytest.fail.Exception):
        # pytest-timeout interrupts a test only once, so a second call could hang.
        return not str(error).startswith("Timeout")
    return isinstance(error, Exception) and not isinstance(error, pytest.exit.Exception)


def _find(among: Iterable[PooledInstance], key: InstanceKey, node: resolve_settings.Node) -> PooledInstance | None:
    """Find an instance that has these settings and belongs to this collection node."""
    return next((pooled for pooled in among if pooled.node is node and pooled.key == key), None)


def _key_of(settings: Settings, fixture: str) -> InstanceKey:
    """The settings that distinguish instances: without the time limit, and with the path of the broker."""
    return InstanceKey(
        dataclasses.replace(with_broker_path(settings), timeout=0.0), "" if settings.restore else fixture
    )
