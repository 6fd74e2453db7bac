"""What the fixtures and tests of a generated project do. Each project gets a copy of this module.

The instance of a fixture has a KVS key for each fixture that has prepared it, so a test notices if it gets a
replacement that nobody has prepared.
"""

import contextlib
import os
import tempfile
from pathlib import Path

import pytest_flux


class Planned(Exception):
    """A failure that the project is meant to have."""


def new_path(name):
    """A path that does not exist yet, and is short enough for sockets."""
    return Path(tempfile.mkdtemp(dir=os.environ["LIFETIMES_FILES"]), name)


def prepare(flux, name):
    flux.kvs.put(name, "prepared")
    return flux


# -- fixtures that start their own instance; ``start`` is the factory with the fixture's settings


def plain(start, name):
    yield prepare(start(), name)


def with_block(start, name):
    with start() as flux:
        yield prepare(flux, name)


def stop_at_teardown(start, name):
    flux = start()
    yield prepare(flux, name)
    flux.stop()


def kill_at_teardown(start, name):
    flux = start()
    yield prepare(flux, name)
    flux.kill()


def inside_environ(start, name):
    with start() as flux, flux.environ():
        yield prepare(flux, name)


def same_rundir(start, name):
    rundir = new_path("run")
    start(rundir=rundir).stop()
    with start(rundir=rundir) as flux:
        yield prepare(flux, name)
    assert not rundir.exists()


def same_statedir(start, name):
    statedir = new_path("state")
    with start(statedir=statedir) as first:
        prepare(first, name)
    yield start(statedir=statedir)


def after_shutdown(start, name):
    statedir = new_path("state")
    first = prepare(start(statedir=statedir), name)
    first.run("flux shutdown --quiet", check=True)
    first.lifecycle.await_stop()
    yield start(statedir=statedir)


def restarted(start, name):
    flux = prepare(start(statedir=new_path("state")), name)
    flux.stop()
    flux.start()
    yield flux


def after_crash(start, name):
    start().kill(rank=0)
    start().kill()
    yield prepare(start(), name)


def recovered(start, name):
    archive = new_path("dump.tar")
    with start() as first:
        prepare(first, name).dump(archive)
    with start(recovery=archive) as flux:
        yield flux


def failing_teardown(start, name):
    with start() as flux:
        yield prepare(flux, name)
        raise Planned


def failing_setup(start, name):
    statedir = new_path("state")
    start(statedir=statedir).stop()
    prepare(start(statedir=statedir), name)
    raise Planned
    yield


# -- fixtures that get an instance from ``start``, which may also return that of another fixture


def dump_and_stop(start, name):
    flux, archive = start(), new_path("dump.tar")
    prepare(flux, name).dump(archive)
    flux.stop()
    yield flux, archive


def dump_and_kill(start, name):
    flux, archive = start(), new_path("dump.tar")
    prepare(flux, name).dump(archive)
    flux.kill()
    yield flux, archive


def tidy(start, name):
    flux = start()
    yield prepare(flux, name)
    # The last test may have stopped the instance.
    with contextlib.suppress(OSError, pytest_flux.InstanceError):
        flux.kvs.unlink(name)


def restarted_empty(start, name):
    flux = start()
    flux.stop()
    flux.start()
    yield prepare(flux, name)


# -- tests


def check(flux, name):
    """The instance runs, its fixture has prepared it, and nothing is left of earlier tests."""
    keys = set(flux.kvs.ls())
    assert "leaked" not in keys
    assert name is None or name in keys
    assert flux.client.jobs.list() == []


def look(flux, factory):
    pass


def run_job(flux, factory):
    flux.submit(["true"]).check()


def leak(flux, factory):
    flux.kvs.put("leaked", "1")


def crash(flux, factory):
    flux.kill(rank=0)


def stop(flux, factory):
    flux.kvs.put("stopped", "1")
    flux.stop()
    assert not flux.is_running


def kill(flux, factory):
    flux.kill()
    assert not flux.is_running


def stop_by_block(flux, factory):
    with flux:
        assert flux.is_running
    assert not flux.is_running


def restart(flux, factory):
    flux.stop()
    flux.start()
    assert flux.getattr("size") == str(flux.size)


def stop_in_environ(flux, factory):
    before = os.environ.get("FLUX_URI")
    with flux.environ():
        assert os.environ["FLUX_URI"] == flux.uri
        flux.stop()
    assert os.environ.get("FLUX_URI") == before


def start_another(flux, factory):
    statedir = new_path("state")
    with factory(statedir=statedir) as first:
        prepare(first, "another")
    assert factory(statedir=statedir).kvs.get_text("another") == "prepared"


def recover(value, name, factory):
    flux, archive = value
    assert not flux.is_running
    assert factory(recovery=archive).kvs.get_text(name) == "prepared"


def step(flux, number):
    """Each earlier step on this instance has left a key and a job. ``number`` is None if one has stopped it."""
    assert flux.is_running == (number is not None)
    if number is not None:
        assert {key for key in flux.kvs.ls() if key.startswith("step")} == {f"step{each}" for each in range(number)}
        assert len(flux.jobs) == number
        assert flux.rpc("job-manager.stats-get")["active_jobs"] == number
        flux.kvs.put(f"step{number}", "done")
        flux.submit(["sleep", "600"])
