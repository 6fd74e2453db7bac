"""Which time a wait of a broker is in: instance time or real time, see pytest_flux.reactor.clock."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3] / "pytest_flux"

IN_INSTANCE_TIME = {
    "embedded.broker.exec.ending": "time limits of jobs, their warnings, exit-timeout",
    "embedded.broker.exec.usage": "how often the usage of a job is traced",
    "embedded.broker.exec.job_exec": "how long mock jobs take",
    "embedded.broker.jobs.dependencies": "begin-time",
    "embedded.broker.jobs.housekeeping": "release-after",
    "embedded.broker.jobs.perilog": "timeouts of prolog and epilog",
    "embedded.broker.jobs.purge": "ages",
    "embedded.broker.jobs.start": "time limits of jobs",
    "embedded.broker.jobs.state_wait": "the time that a site keeps jobs pending",
    "embedded.broker.kvs.kvs": "checkpoint-period",
    "embedded.broker.core.local": "slow answers, a fault that tests cause",
    "embedded.broker.jobs.node_command": "the modelled scripts of a site",
    "embedded.broker.clock.polling": "the stretched sleeps of shell loops",
    "embedded.broker.clock.service": "requests that a replay sends ahead",
    "embedded.broker.clock.sleepers": "processes that sleep on the clock",
    "embedded.broker.services.cron": "flux cron",
    "embedded.broker.services.heartbeat": "the heartbeat",
}

IN_REAL_TIME = {
    "embedded.broker.kvs.content_store": "writing to disk",
    "embedded.broker.departure": "a batch script that reacts to a warning signal",
    "embedded.broker.exec.ending": "the kill ladder",
    "embedded.broker.exec.execution": "shells that hang",
    "embedded.broker.exec.guest": "gathering lines",
    "embedded.broker.exec.shell_process": "the end of a process",
    "embedded.broker.jobs.alloc": "the pause between two estimates of start times",
    "embedded.broker.jobs.manager": "the clean-up at the end",
    "embedded.broker.kvs.kvs": "a checkpoint that a full disk has prevented",
    "embedded.broker.modules.process": "modules that hang at the end",
    "embedded.broker.overlay.parent_link": "connecting to a socket",
    "embedded.broker.overlay.overlay": "neighbours that do not respond",
    "embedded.broker.races.catch_up": "a job that a race has held back",
    "embedded.broker.races.requester_windows": "racy clients",
    "embedded.broker.races.windows": "racy clients",
    "embedded.broker.saved_state": "the end of the round in which a recovery has started",
    "embedded.broker.subsystems": "the first heartbeat of an instance that was just started",
    "embedded.broker.services.rexec": "the clean-up at the end",
    "embedded.broker.services.shell_rexec": "the clean-up at the end of a job",
    "embedded.broker.lifecycle.state_machine": "warnings about a missing quorum, and the clean-up at the end",
    "embedded.broker.jobs.step_wait": "steps that react to the signal of their batch job",
    "embedded.broker.lifecycle.slurm": "polls of Slurm, which has its own time",
    "embedded.broker.clock.inspection": "ranks that may never become idle",
    "embedded.broker.clock.leader": "processes that may never become idle, and a clock that is not moved",
    "embedded.broker.clock.readings": "the next second of a clock that runs in real time",
    "embedded.broker.clock.request_queue": "ranks that may never become idle",
    "embedded.broker.clock.table": "holds that lapse",
    "embedded.broker.clock.listener": "a lack of descriptors",
    "embedded.broker.clock.sleepers": "sleep(1) on a clock that is not moved",
}

CLOCKS = frozenset({"time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns"})
"""What a broker asks its reactor for, not the module ``time``."""


def _modules() -> Iterator[tuple[str, ast.Module]]:
    for path in sorted((ROOT / "embedded" / "broker").rglob("*.py")):
        name = ".".join(path.relative_to(ROOT).with_suffix("").parts)
        yield name, ast.parse(path.read_text(encoding="utf-8"))


def waits(tree: ast.Module) -> set[str]:
    """The kinds of time, ``instance`` or ``real``, in which a module waits."""
    return {
        "instance" if _last_name(node.func.value) in ("clock", "_clock") else "real"
        for node in ast.walk(tree)
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr in ("call_at", "call_later", "call_every")
    }


def _last_name(node: ast.expr) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "table"), [("instance", IN_INSTANCE_TIME), ("real", IN_REAL_TIME)])
def test_each_wait_is_classified_as_real_or_virtual(kind: str, table: dict[str, str]) -> None:
    """Every module that waits is listed as using virtual or real time, so adding a wait forces that decision."""
    assert {name for name, tree in _modules() if kind in waits(tree)} == table.keys()


def readings(tree: ast.Module) -> list[int]:
    """The lines that ask the module ``time`` what time it is."""
    return [
        node.lineno
        for node in ast.walk(tree)
        if (isinstance(node, ast.Attribute) and node.attr in CLOCKS and ast.unparse(node.value) == "time")
        or (
            isinstance(node, ast.ImportFrom) and node.module == "time" and CLOCKS & {name.name for name in node.names}
        )
    ]


def test_the_clock_is_asked_for_the_time() -> None:
    assert {name: lines for name, tree in _modules() if (lines := readings(tree))} == {}
    assert readings(ast.parse("time.strftime(x)\nnow = time.monotonic()\nfrom time import time")) == [3, 2]


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("self._reactor.clock.call_later(1, f)", {"instance"}),
        ("clock.call_every(1, f)", {"instance"}),
        ("self._reactor.call_later(1, f)", {"real"}),
        ("reactor.call_later(1, f); reactor.clock.call_later(2, f)", {"instance", "real"}),
        ("reactor.call_soon(f)", set()),
    ],
)
def test_how_waits_are_found(source: str, found: set[str]) -> None:
    assert waits(ast.parse(source)) == found
