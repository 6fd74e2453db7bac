"""Fault injection: lost nodes, killed jobs, stopped queues and more.

The repr of a :class:`BadDay` is Python code, and ``from pytest_flux.faults import *`` imports the names that it uses.
"""

from __future__ import annotations

from pytest_flux.faults.days import BadDay, bad_day
from pytest_flux.injection.injector import Broken, Faults
from pytest_flux.injection.kinds import (
    disconnect,
    drain,
    expire,
    fill_disk,
    hold,
    kill,
    lose,
    preempt,
    refuse,
    slow,
    stop_queue,
    time_out,
)
from pytest_flux.simtime.follower import NothingDue

__all__ = [
    "BadDay",
    "Broken",
    "Faults",
    "NothingDue",
    "bad_day",
    "disconnect",
    "drain",
    "expire",
    "fill_disk",
    "hold",
    "kill",
    "lose",
    "preempt",
    "refuse",
    "slow",
    "stop_queue",
    "time_out",
]
