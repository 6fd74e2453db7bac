"""The shell options `sysmon` and `oom`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

import pytest_flux
from tests.parity.instances import Engine


@pytest.fixture
def instance(engine: Engine) -> Iterator[pytest_flux.FluxInstance]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(size=1, broker=engine.name) as started:
            yield started


def messages(instance: pytest_flux.FluxInstance, *command: str, **options: Any) -> str:
    """What the shell of a job logs."""
    log = instance.submit(list(command), shell_options=options).output().log
    return "\n".join(f"{entry.get('component')}: {entry['message']}" for entry in log)


@pytest.mark.needs("cgroup version 2")
def test_sysmon(instance: pytest_flux.FluxInstance) -> None:
    summary = messages(instance, "true", sysmon=1)
    assert "sysmon: loadavg-overall=" in summary
    assert "sysmon: loadavg=" not in summary
    assert "sysmon: loadavg=" in messages(instance, "sleep", "1", sysmon={"period": "0.01s"}, verbose=2)
    assert "sysmon.period is not a valid FSD" in messages(instance, "true", sysmon={"period": "x"})
    assert "object item(s) left unpacked: periods" in messages(instance, "true", sysmon={"periods": 1})


def test_oom(instance: pytest_flux.FluxInstance) -> None:
    script = "until grep -qx 700 /proc/$$/oom_score_adj; do :; done"
    instance.submit(script, shell_options={"oom": {"adjust": 700}}).result().check()
    instance.submit(["true"], shell_options={"oom": {"adjust": "high"}}).result().check()
    assert "object item(s) left unpacked: adjusts" in messages(instance, "true", oom={"adjusts": 1})
