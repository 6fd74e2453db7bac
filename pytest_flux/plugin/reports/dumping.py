"""``--flux-dump``: write the key-value store of a failed test's instance to an archive."""

from __future__ import annotations

import contextlib
import errno
import itertools
import re
import shlex
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING

import pytest

from pytest_flux.plugin.instances import run, used_instances
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.terminal import program
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.protocol.blobref import decode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.system.replacing import create_like
from pytest_flux.system.unpatched import os, tempfile, time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

# The timeouts of single requests. A dump may take any time, as long as rank 0 keeps answering.
_FIRST_TIMEOUT, _TIMEOUT = 5.0, 20.0
# The time, in seconds, within which a killed broker must exit.
_DYING = 2.0
_NAME_MAX = 120


class _Made:
    """A dump of a fixture's instance, or the reason why there is none.

    It is written to ``draft``, and moved to ``path`` when a report wants it. So a test that passes leaves the dump of
    an earlier failure alone.
    """

    def __init__(self, name: str, instance: FluxInstance, number: int) -> None:
        self.name = name
        self.instance = instance
        self.number = number
        # Whether the test has stopped the instance after this dump, so that no later one is possible.
        self.is_last = False
        self.path = self.draft = ""
        self.problem = ""
        self.notes: list[str] = []

    def keep(self) -> None:
        """Give the dump its final name."""
        if self.draft and not self.problem:
            try:
                os.replace(self.draft, self.path)
                self.draft = ""
            except OSError as error:
                self.problem = str(error)

    @property
    def text(self) -> str:
        """The command that opens the dump, or the reason why there is none."""
        if self.problem:
            return f"none: {self.problem}"
        notes = "".join(f"\n{note}" for note in self.notes)
        return f"{program()} --test-size=1 --recovery={shlex.quote(self.path)} flux jobs -a{notes}"


_MADE = pytest.StashKey[list[_Made]]()


def pytest_flux_before_stop(config: pytest.Config, pooled: PooledInstance) -> None:
    """Dump an instance that is about to end with its test, because the teardown may still fail.

    Outside a teardown, an instance is stopped only to make room, and the current test has not used it.
    """
    state = state_of(config)
    if state.item is not None and state.is_teardown and not state.is_hidden:
        _dump_once(state.item, [pooled])


def pytest_flux_before_restore(pooled: PooledInstance) -> None:
    """Dump a reused instance while it has the work of its test, if the teardown has failed or may still fail."""
    if pooled.user is None or options.value_of(pooled.user.config, "dump") == "no":
        return
    pool = run.pool_of(pooled.user.config)
    if pooled in pool.stopper.released or pool.restorer.are_leaks_errors():
        pytest_flux_before_stop(pool.config, pooled)


def pytest_flux_before_orderly_stop(config: pytest.Config, instance: FluxInstance) -> None:
    """Dump an instance that the test or its fixture stops, because the test may fail or have failed."""
    item = state_of(config).item
    if item is None:
        return
    if not state_of(config).is_teardown:
        _forget(item, lambda made: made.instance is instance)
    _dump_once(item, [pooled for pooled in used_instances.held_by(item) if pooled.instance is instance])
    for made in item.stash.get(_MADE, []):
        if made.instance is instance:
            made.is_last = True
            # An interrupted or repeated run of the test has no report that would remove the draft.
            config.add_cleanup(partial(_discard, config, made.draft))


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """After a restart, a report is about the new run of the instance."""
    state = state_of(config)
    if state.item is not None and not state.is_teardown:
        _forget(state.item, lambda made: made.instance is instance and made.is_last)


def pytest_flux_add_evidence(phase: Phase, evidence: Evidence) -> None:
    """Write the dumps that a report needs, and add the commands that open them."""
    item = phase.item
    if phase.failed or (phase.is_test_call and options.value_of(item.config, "dump") == "all"):
        if phase.when == "call":
            # Dump again: the test has continued since the dump for a failed subtest.
            _forget(item, lambda made: not made.is_last)
        _dump_once(item, used_instances.held_for_report(phase))
        for made in item.stash.get(_MADE, []):
            made.keep()
            evidence.add_section(Position.FILES, f"flux: dump ({made.name})", made.text)
            if not phase.failed:
                evidence.add_to_summary("flux: dumps", f"{item.nodeid}:\n  {made.text}")
    if phase.when == "teardown":
        _forget(item, lambda _: True)


def _forget(item: pytest.Item, is_outdated: Callable[[_Made], bool]) -> None:
    all_made = item.stash.get(_MADE, [])
    for made in list(filter(is_outdated, all_made)):
        all_made.remove(made)
        _discard(item.config, made.draft)


def _discard(config: pytest.Config, path: str) -> None:
    """Remove a draft, if there is one. Also remove its directory if we created it and it is empty."""
    if not path:
        return
    with contextlib.suppress(OSError):
        os.unlink(path)
    if not options.value_of(config, "dump_dir"):
        with contextlib.suppress(OSError):
            os.rmdir(os.path.dirname(path))


def _dump_once(item: pytest.Item, used: Iterable[PooledInstance]) -> None:
    if options.value_of(item.config, "dump") == "no":
        return
    all_made = item.stash.setdefault(_MADE, [])
    for pooled in used:
        name, instance = pooled.name, pooled.instance
        if all(made.instance is not instance for made in all_made):
            taken = [made.number for made in all_made]
            made = _Made(name, instance, next(number for number in itertools.count(1) if number not in taken))
            all_made.append(made)
            try:
                made.path = os.path.join(_directory(item.config), _file_name(item, name, made.number))
                made.draft = os.path.join(os.path.dirname(made.path), f".draft-{os.urandom(8).hex()}.tar.gz")
                if os.path.isfile(made.path):
                    create_like(made.draft, made.path).close()
                made.notes = _write(instance, made.draft)
            except (OSError, ProtocolError, FluxError) as error:
                made.problem = getattr(error, "text", None) or str(error)


def _write(instance: FluxInstance, path: str) -> list[str]:
    """Dump an instance, or its statedir if rank 0 is dead. Return a line for each problem.

    Raises FluxError, ProtocolError, OSError.
    """
    if instance.is_running and 0 not in instance.lifecycle.run.dead_brokers():
        try:
            if instance.is_suspended:
                raise FluxError(errno.ETIMEDOUT, "it is suspended")
            return dump(instance, path)
        except (OSError, ProtocolError) as error:
            # Rank 0 may just be dying. In that case, dump its statedir instead.
            if instance.statedir is None or not _is_of_rank_0(error, instance.uri):
                raise
            problem = str(error)
        try:
            return _dump_remains(instance.statedir, path)
        except FluxError:
            raise FluxError(errno.ETIMEDOUT, f"rank 0 is not responding: {problem}") from None
    return _dump_remains(instance.statedir, path)


def _is_of_rank_0(error: Exception, uri: str) -> bool:
    """Whether an error came from rank 0, and not from writing the dump, for example to a full disk."""
    kinds = (FluxError, ProtocolError, ConnectionError, TimeoutError)
    return isinstance(error, kinds) or getattr(error, "filename", None) == uri


def dump(instance: FluxInstance, path: str) -> list[str]:
    """Write the primary namespace to an archive. Return a line for each entry that is lost.

    Raises FluxError or ProtocolError if the root cannot be read, and OSError.
    """
    from pytest_flux.client.handle import own_time
    from pytest_flux.storage.dump_archive import write_archive

    flux = instance.lifecycle.client

    def load(ref: str) -> bytes:
        return flux.rpc("content.load", decode_blobref(ref)).get_bytes(_TIMEOUT)

    root = flux.rpc("kvs.getroot", {"namespace": "primary", "flags": 0}).get(_FIRST_TIMEOUT)["rootref"]
    now = own_time(flux, _FIRST_TIMEOUT)
    return write_archive(path, load, root, time.time() if now is None else now)


def _dump_remains(statedir: str | None, path: str) -> list[str]:
    """Dump the statedir of an instance whose rank 0 is dead."""
    from pytest_flux.embedded.postmortem import open_dump
    from pytest_flux.storage.dump_archive import write_archive

    if statedir is None or not os.path.exists(f"{statedir}/content.sqlite"):
        raise FluxError(errno.ENOENT, "rank 0 is not running and left no data on disk")
    deadline = time.monotonic() + _DYING
    while True:
        try:
            with open_dump(statedir) as found:
                lost = write_archive(path, found.kvs.load, found.kvs.root, found.timestamp)
                return ["rank 0 is not running; this is the data it left on disk", *found.problems, *lost]
        except FluxError as error:
            if error.errnum != errno.EBUSY or time.monotonic() > deadline:
                raise
            time.sleep(0.01)


def _directory(config: pytest.Config) -> str:
    """The directory for dumps: the chosen one, else one in pytest's cache or root directory, else a temporary one."""
    chosen: str = options.value_of(config, "dump_dir")
    for directory in _places(config, chosen):
        try:
            os.makedirs(directory, exist_ok=True)
        except OSError:
            if chosen:
                raise
            continue
        if chosen or os.access(directory, os.W_OK):
            return directory
    return tempfile.mkdtemp(prefix="flux-dump-")


def _places(config: pytest.Config, chosen: str) -> Iterator[str]:
    if chosen:
        yield os.path.join(config.invocation_params.dir, chosen)
        return
    if config.pluginmanager.hasplugin("cacheprovider") and config.cache is not None:
        with contextlib.suppress(OSError):
            yield str(config.cache.mkdir("flux-dump"))
    yield str(config.rootpath / ".flux-dump")


def _file_name(item: pytest.Item, name: str, number: int) -> str:
    """The file name for a test's dump, which is the same in each run.

    It ends with a hash, because names that were shortened or simplified could otherwise be equal.
    """
    import hashlib

    text = item.nodeid if name == "flux_instance" else f"{item.nodeid}-{name}-{number}"
    words = re.sub(r"[^\w.-]+", "-", text, flags=re.ASCII).strip("-.")[-_NAME_MAX:]
    mark = hashlib.sha256(item.nodeid.encode("utf-8", "surrogateescape")).hexdigest()[:6]
    return f"{words}-{mark}.tar.gz"
