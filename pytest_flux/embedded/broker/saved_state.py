"""The state that outlives a broker: the database that it starts from, and the database and dump that it leaves."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.boot.recovery import is_in_place, place, restore
from pytest_flux.embedded.broker.modules.table import Arguments
from pytest_flux.protocol.blobref import DIGEST_SIZES
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.stdlog import LOG_ERR, LOG_INFO

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.embedded.broker.subsystems import Subsystems
    from pytest_flux.reactor.reactor import Reactor


class SavedState:
    """Open the saved state at the start, write it at the end, and remember whether any of it was lost."""

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        attributes: Attributes,
        config: dict[str, Any],
        log: BrokerLog,
        subsystems: Subsystems,
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._attributes = attributes
        self._config = config
        self._log = log
        self._subsystems = subsystems
        self._existing = subsystems.existing
        # Whether the statedir is kept after the instance has ended.
        self._lasts = False
        self._is_whole = True
        # Whether content-sqlite wrote all blobs before it was removed. If not, it can still do so when loaded again.
        self._is_written = True

    # -- the start

    def open(self) -> None:
        """On rank 0, open the database of an earlier instance, or create a database if the statedir will be kept.

        Raises FluxError if the database cannot be used, so that the broker does not start.
        """
        attributes = self._attributes
        if attributes.get("content.hash") not in DIGEST_SIZES:
            raise FluxError(errno.EINVAL, f"unknown content.hash: {attributes.get('content.hash')}")
        if self._router.rank > 0 or self._subsystems.modules.is_explicit:
            return
        if "content.restore" in attributes:
            from pytest_flux.embedded.broker.kvs.content_store import require_locks

            require_locks(attributes)
            restore(attributes, self._log)
        directory, volatile = place(attributes)
        database = f"{directory}/content.sqlite"
        exists = os.path.exists(database)
        if exists and not os.path.getsize(database):
            # Log the loss, because SQLite would use the file as a new database.
            self._log.write(LOG_ERR, f"{database} is empty: its data has been lost")
        if "content-sqlite" in self._config:
            # Open the store now, so that a mistake in its configuration fails the start.
            _ = self._subsystems.content
        if exists and self._reactor.clock.is_virtual and "clock.start" not in attributes:
            self._continue_time()
        self._lasts = not volatile and bool(attributes.get("statedir"))
        if self._lasts:
            # Create the database now, as flux-core does. Then even an unused statedir can be recovered.
            _ = self._subsystems.content.backing
        if exists or self._lasts:
            try:
                self._subsystems.kvs.namespaces()
            except FluxError:
                # Leave no log of SQLite beside a database that we refuse.
                self._subsystems.content.close()
                raise
        if is_in_place(attributes):
            self._open_in_place()
        if self._lasts and self._existing.start_log is not None:
            # Write the log of starts to disk. If this run crashes, the next run finds a start without an end there.
            self._subsystems.kvs.checkpoint()
            if self._existing.start_log.has_crashed():
                self._log.write(LOG_INFO, "Flux was not shut down properly.  Data may have been lost.")

    def _open_in_place(self) -> None:
        from pytest_flux.embedded.broker.kvs.namespace import check_newest
        from pytest_flux.embedded.broker.kvs.transaction import SYNC

        problem = check_newest(self._subsystems.content.checkpoints(), self._subsystems.kvs.tree)
        root = self._subsystems.kvs.namespace("primary").ref
        # Until the baseline includes the events of the restart, a periodic checkpoint would take them for a change.
        self._subsystems.kvs.checkpoint_every(0)
        if problem is None:
            self._subsystems.kvs.baseline = root
        else:
            self._subsystems.kvs.commit([], flags=SYNC)

    def _continue_time(self) -> None:
        """Set a virtual clock to the time at which the earlier instance ended."""
        from pytest_flux.embedded.broker.clock.start import continue_time
        from pytest_flux.reactor.virtual_clock import VirtualClock

        clock = self._reactor.clock
        assert isinstance(clock, VirtualClock)
        continue_time(clock, self._attributes, self._subsystems.content.checkpoints())

    def resume(self) -> None:
        """Resume the jobs of an earlier run. Called in the state "run"."""
        if self._lasts or "content.dump" in self._attributes:
            # Store the resources now, because a recovery needs them. Otherwise they are only stored when a client
            # asks for them, and perhaps no client does.
            self._subsystems.remember_resources()
        if (
            self._existing.kvs is not None
            and self._existing.kvs.baseline is not None
            and self._settled_root() != self._existing.kvs.baseline
        ):
            # An rc1 script has changed the statedir.
            self._existing.kvs.baseline = None
        if (
            self._existing.kvs is not None
            and "job-manager" in self._subsystems.modules
            and self._has_jobs(self._existing.kvs)
        ):
            self._router.rpc("job-manager.getinfo", None, lambda _: None)
        if self._existing.kvs is not None and is_in_place(self._attributes):
            # By then, the job manager has written the events of its restart.
            self._reactor.call_later(0, self._note_recovered_root)

    def _note_recovered_root(self) -> None:
        if self._subsystems.kvs.baseline is not None:
            self._subsystems.kvs.baseline = self._settled_root()
        self._subsystems.kvs.configure(self._config)

    def _settled_root(self) -> str | None:
        """The root of the KVS after all pending changes; None if it is too damaged to read."""
        try:
            self._subsystems.kvs.settle()
            return self._subsystems.kvs.namespace("primary").ref
        except FluxError:
            return None

    @staticmethod
    def _has_jobs(kvs: Kvs) -> bool:
        try:
            return bool(kvs.list("job"))
        except FluxError:
            # Ignore the error here. The first client that asks for jobs will get it.
            return False

    # -- the modules that store data

    def attach_database(self, arguments: Arguments) -> None:
        """Write blobs to the database, because the module content-sqlite was loaded."""
        self._subsystems.content.attach(self._subsystems.sqlite_options(arguments))
        self._is_written = True

    def detach_database(self) -> None:
        """Write the remaining blobs, because that module was removed."""
        self._is_written = self._subsystems.content.detach() and self._is_written

    def drop_content(self) -> None:
        """Forget the blobs in memory, because the module content was removed. Unwritten ones are lost."""
        if self._existing.content is not None:
            self._existing.content.forget()
            self._is_whole = self._is_whole and self._is_written

    def drop_kvs(self) -> None:
        """Write a checkpoint: commands such as `flux dump --checkpoint` read the root of the KVS from it."""
        with suppress(FluxError):
            self._subsystems.kvs.namespaces()
        self._is_whole = self._subsystems.kvs.end() and self._is_whole

    # -- the end

    def dump(self) -> None:
        """Archive jobs, log the end of the instance, and write the dump. If rc1 loaded the modules, rc3 does this."""
        self._archive_jobs()
        if self._existing.start_log is not None:
            self._existing.start_log.end(self._reactor.clock.time())
        if self._router.rank > 0 or "content.dump" not in self._attributes or self._subsystems.modules.is_explicit:
            return
        from pytest_flux.embedded.broker.lifecycle.dumping import dump

        if self._existing.inventory is not None:
            self._existing.inventory.save()
        is_dumped = dump(lambda: self._subsystems.kvs, self._attributes, self._log, self._reactor.clock)
        self._is_whole = is_dumped and self._is_whole

    def _archive_jobs(self) -> None:
        """If this instance runs in a job, store its jobs with that job, where tests can inspect them later."""
        if (
            self._router.rank == 0
            and "parent-kvs-namespace" in self._attributes
            and not self._subsystems.modules.is_explicit
        ):
            from pytest_flux.embedded.broker.jobs.archive import archive_in_parent

            jobids = (
                []
                if self._existing.manager is None
                else [*self._existing.manager.table.inactive, *self._existing.manager.table.active]
            )
            archive_in_parent(self._existing.kvs, self._attributes, self._log, jobids)

    def close(self) -> bool:
        """Close the KVS and the database. Return False if data was lost, or the dump failed."""
        if self._existing.kvs is not None:
            self._is_whole = self._existing.kvs.close() and self._is_whole
        if self._existing.content is not None:
            self._existing.content.close()
        return self._is_whole and self._is_written
