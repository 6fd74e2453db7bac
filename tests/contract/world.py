"""The instances, jobs and files that the calls of one test share. Each is made on first use."""

from __future__ import annotations

import asyncio
import itertools
import select
from contextlib import ExitStack
from functools import cached_property

import pytest_flux
from pytest_flux.client.jobspec import from_command


class World(ExitStack):
    def __init__(self, path, engine):
        super().__init__()
        self.path, self._engine = path, engine
        self.numbers = itertools.count()
        # What a single call leaves behind.
        self.of_call = ExitStack()

    def _start(self, **settings):
        flux = pytest_flux.start(**settings)
        self.callback(flux.kill)
        return flux

    @cached_property
    def flux(self):
        flux = self._start(broker=self._engine, cores=4)
        flux.kvs.put("key", "1")
        flux.kvs.symlink("link", "key")
        return flux

    @cached_property
    def simulated(self):
        """An instance with a manual clock, whose rank 1 is dead."""
        flux = self._start(broker="embedded", clock="manual", size=2, cores=1, exit_mode="leader")
        flux.kill(1)
        flux.brokers[1].wait()
        return flux

    @cached_property
    def jobspec(self):
        return from_command(["true"], environment={"PATH": "/usr/bin:/bin"}, cwd="/")

    @cached_property
    def done(self):
        job = self.flux.submit("echo out; echo err >&2", cwd="/")
        job.check()
        job.info()
        return job

    @cached_property
    def nested(self):
        """A finished job with one step."""
        job = self.flux.submit(["flux", "start", "flux", "run", "true"], cwd="/")
        job.check()
        return job

    def held(self):
        return self.flux.submit(["true"], urgency=0, cwd="/")

    def running(self):
        job = self.flux.submit(["sleep", "600"], cwd="/")
        self.of_call.callback(job.wait)
        self.of_call.callback(self.flux.cancel_all)
        job.wait("RUN")
        self.flux.client.jobs.wait_event(job, "shell.start", "guest.exec.eventlog")
        return job

    def waitable(self):
        job = self.flux.submit_mock(0.001, flags="waitable")
        job.wait()
        return job

    @cached_property
    def archive(self):
        assert self.done
        self.flux.dump(path := self.path / "dump.tar")
        return path

    @cached_property
    def dump(self):
        return self.enter_context(pytest_flux.open_dump(self.archive))

    def connect(self):
        return self.of_call.enter_context(pytest_flux.Flux(self.flux.uri, timeout=60))

    def request_to(self, client):
        """Send a request to a service of ``client``, and wait until it is in the socket."""
        client.service_add(name := f"service{next(self.numbers)}")
        self.connect().rpc(f"{name}.call")
        return arrived(client)

    def event_to(self, client):
        """Publish an event, and wait until it is in the socket of ``client``, which has subscribed."""
        self.flux.client.publish("news")
        return arrived(client)

    @cached_property
    def wait(self):
        """Run a coroutine."""
        loop = asyncio.new_event_loop()
        self.callback(loop.close)
        self.callback(lambda: loop.run_until_complete(loop.shutdown_default_executor()))
        return loop.run_until_complete

    @cached_property
    def async_flux(self):
        flux = pytest_flux.AsyncFluxInstance(self.flux)
        self.callback(flux.close)
        return flux


def arrived(client):
    """Wait for input without reading it."""
    assert select.select([client], [], [], 60)[0]
    return client
