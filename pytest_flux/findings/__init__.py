"""Findings: everything that we tell the user about a test, apart from exceptions.

A finding is created where the fact is known, crosses processes as data, and becomes text last. This file has the
record, and the way to report one in pytest's process or in a broker.

* ``codes``: the table of codes.
* ``log``: the file through which brokers, job shells and commands report.
* ``text``: their order, and their text in each place.
* ``plugin/verdict/`` filters them, and ``plugin/features/causes/`` searches for causes.
"""

from __future__ import annotations

import sys

from pytest_flux.protocol.record import NamedTuple
from pytest_flux.system.unpatched import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable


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


listeners: list[Callable[[Finding], None]] = []
"""The last listener receives the findings. The plugin adds one for each pytest run."""
start_listeners: list[Callable[..., None]] = []
if "pytest" in sys.modules:
    from pytest_flux._safeguards import listeners, start_listeners

forward: Callable[[Finding], object] | None = None
"""Passes a finding on to the test's process, if this process is a broker."""


def report(finding: Finding) -> bool:
    """Attach a finding to the current test, from any thread. Return False if pytest is not running here."""
    if listeners:
        listeners[-1](finding.dated())
    elif forward is not None:
        forward(finding)
    return bool(listeners)


def watch(instance: object) -> None:
    """Let the plugin explain the stalls and failures of the tests that use an instance. Ignored outside pytest."""
    if start_listeners:
        start_listeners[-1](instance)
