"""Input that arrives while a shell is still starting its tasks."""

from __future__ import annotations

import pytest_flux


def test_every_task_gets_the_input(engine):
    with pytest_flux.start(broker=engine) as flux:
        done = flux.run("flux run -N1 --tasks-per-node=64 cat", input="hi\n", timeout=flux.settings.timeout)
        assert (done.returncode, done.stdout) == (0, "hi\n" * 64)
