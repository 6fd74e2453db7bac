"""A partly read stream can outlive its connection.

Python closes the generator when it collects it. If that raises an exception, pytest reports a warning or an error.
"""

import asyncio

import pytest

import pytest_flux
from pytest_flux.client import Flux
from pytest_flux.client.aio import AsyncFlux
from pytest_flux.client.kvs import WATCH, Kvs


@pytest.fixture
def instance():
    with pytest_flux.start(broker="embedded") as instance:
        instance.kvs.put("key", "value")
        yield instance


@pytest.mark.parametrize("closed_by", ["client", "broker"])
def test_closing_a_watch_after_its_connection(instance, closed_by):
    with Flux(instance.uri) as flux:
        values, events = Kvs(flux).watch("key"), flux.jobs.watch(instance.submit_mock("1h").id)
        assert (next(values), next(events)["name"]) == (b"value", "submit")
        (flux.close if closed_by == "client" else instance.stop)()
        values.close()
        events.close()
        with pytest.raises(OSError, match="local://"):
            flux.rpc("attr.get", {"name": "rank"}).get()


@pytest.mark.parametrize("closed_by", ["client", "broker"])
def test_closing_an_async_stream_after_its_connection(instance, closed_by):
    async def main():
        async with AsyncFlux(instance.uri) as flux:
            values = flux.stream("kvs-watch.lookup", {"namespace": "primary", "key": "key", "flags": WATCH})
            assert "val" in await anext(values)
            (flux.abort if closed_by == "client" else instance.stop)()
            await values.aclose()
            with pytest.raises(OSError, match="local://"):
                await flux.rpc("attr.get", {"name": "rank"})

    asyncio.run(main())
