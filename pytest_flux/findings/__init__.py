"""Findings: everything that we tell the user about a test, apart from exceptions.

A finding is created where the fact is known, crosses processes as data, and becomes text last. This file has the
record, and the way to report one in pytest's process or in a broker.

* ``codes``: the table of codes.
* ``failed_calls``: the table in which commands and the bindings record their errors.
* ``log``: the file through which brokers, job shells and commands report.
* ``text``: their order, and their text in each place.
* ``plugin/verdict/`` filters them, and ``plugin/features/causes/`` searches for causes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from pytest_flux import _host
from pytest_flux.system.unpatched import time


class Finding(NamedTuple):
    """One thing that the user should know.

    ``code`` is a key of ``codes.CODES``. ``fact`` says what happened, and names the job if that helps. ``remedy`` is
    empty unless we know one. ``job`` is the id of the job concerned. ``when`` is a time since the epoch, or 0 for the
    present. A finding ``is_guess`` if its fact is also common in correct tests, and ``is_blamed`` if the test's
    exception or wait points to it. The plugin fills in ``test``, and the name of the ``instance`` if the test has
    several. A finding ``is_urgent`` if it warns of harm that is about to happen, so the plugin also prints it
    immediately.
    """

    code: str
    fact: str
    remedy: str = ""
    job: int | None = None
    when: float = 0.0
    is_guess: bool = False
    test: str = ""
    instance: str = ""
    is_urgent: bool = False
    is_blamed: bool = False

    def __str__(self) -> str:
        return f"{self.fact}; {self.remedy}" if self.remedy else self.fact

    def dated(self) -> Finding:
        """Return the finding with the present time, unless it has a time."""
        return self if self.when else self._replace(when=time.time())


forward: Callable[[Finding], object] | None = None
"""Passes a finding on to the test's process, if this process is a broker."""


def report(finding: Finding) -> bool:
    """Attach a finding to the current test, from any thread. Return False if pytest is not running here."""
    host = _host.current()
    if host.takes_findings:
        host.report(finding.dated())
    elif forward is not None:
        forward(finding)
    return host.takes_findings
