"""``run()`` while ``slow()`` delays responses on a manual clock."""

from __future__ import annotations

from dataclasses import replace

import pytest

import pytest_flux
from pytest_flux import ProgramTimeout
from pytest_flux.faults import slow

pytestmark = pytest.mark.slow


@pytest.fixture
def instance():
    with pytest_flux.start(broker="embedded", clock="manual") as running:
        running.faults.add(slow(by="30s"))
        running.settings = replace(running.settings, timeout=1)
        yield running
        running.settings = replace(running.settings, timeout=60)


def test_a_command_that_waits_for_the_clock_is_stopped(instance):
    with pytest.raises(ProgramTimeout, match=r"(?s)before.*slow\(\).*clock\.follow\(\)"):
        instance.run("echo before; exec flux getattr size")


def test_other_programs_may_take_longer(instance):
    done = instance.run("/bin/sleep 2; cat; exit 3", input="text")
    assert (done.returncode, done.stdout) == (3, "text")


def test_the_remedy_works(instance):
    pytest.importorskip("time_machine")
    instance.settings = replace(instance.settings, timeout=60)
    with instance.clock.follow():
        assert instance.run("flux getattr size").stdout == "1\n"
