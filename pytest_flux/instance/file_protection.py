"""Tell the programs of an instance which files its clock must spare (``clock/following/protected_files.py``)."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux import _host
from pytest_flux.clock.following.file_times import wait_for_later_stamps
from pytest_flux.environment import following
from pytest_flux.system.optional_features import open_nameless
from pytest_flux.system.unpatched import open, os, time

if TYPE_CHECKING:
    from pytest_flux.instance.broker_run import BrokerRun


def mark_moment() -> int:
    """Return the real time in nanoseconds, as soon as new files get later stamps."""
    moment = time.time_ns()
    # Tests that fill the disk must still be able to run. tempfile would remember the test's TMPDIR for the whole run.
    with suppress(OSError), open(open_nameless(os.environ.get("TMPDIR") or "/tmp"), "rb") as file:
        wait_for_later_stamps(file.fileno(), moment)
    return moment


class FileProtection:
    """Protects the files that predate one use of an instance.

    A use lasts until the instance is restored or replaced, so it can span restarts and tests.
    """

    def __init__(self) -> None:
        self._start: int | None = None

    def record(self, run: BrokerRun) -> None:
        """Call this when the brokers have started, and when a test gets the instance."""
        # Even an instance without a clock starts the test, which may get one with a clock later.
        start_of_test = _host.current().start_of_test()
        if self._start is None:
            self._start = start_of_test or mark_moment()
        if run.engine() != "embedded":
            return
        directory = following.directory_of(f"{run.rundir}/clock")
        if not os.path.exists(following.time_file(directory)):
            return
        from pytest_flux.clock.following.protected_files import record_test
        from pytest_flux.sandbox.policy import Policy

        private: tuple[str, ...] = ()
        if run.preparation is not None and run.preparation.spec.sandbox:
            policy = Policy(*run.preparation.spec.sandbox)
            private = policy.private + policy.copied
        record_test(directory, self._start, _host.current().directories()[1], private)
