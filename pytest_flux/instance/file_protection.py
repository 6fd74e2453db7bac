"""Tell the programs of an instance which files its clock must spare (``clock/following/protected_files.py``)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux import _host
from pytest_flux.environment import following
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.broker_run import BrokerRun


def protect_files(run: BrokerRun) -> None:
    """Keep a virtual clock from making the test that starts now delete the files that already exist."""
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
    record_test(directory, _host.current().directories()[1], private)
