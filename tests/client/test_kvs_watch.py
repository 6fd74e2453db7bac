"""A watch has every value from the call of ``watch()`` on, on both engines."""

import errno

import pytest

import pytest_flux
from pytest_flux.client import Flux
from pytest_flux.client.kvs import Kvs

WAIT = 20


@pytest.fixture
def flux(engine):
    with pytest_flux.start(broker=engine) as flux:
        yield flux


@pytest.mark.parametrize("wait", [False, True])
def test_no_value_is_missed(flux, wait):
    with Flux(flux.uri) as other:
        writer = Kvs(other)
        for number in range(10):
            key, expected = f"key{number}", [b"b", b"c"]
            if number % 2:
                writer.put(key, "a")
                expected.insert(0, b"a")
            values = flux.kvs.watch(key, wait=wait, timeout=WAIT)
            writer.put(key, "b")
            writer.put(key, "c")
            writer.unlink(key)
            assert [next(values) for _ in expected] == expected
            with pytest.raises(pytest_flux.FluxError, match=f"KVS key '{key}'"):
                next(values)


def test_a_missing_key_raises_at_the_first_use(flux):
    for kvs, errnum in ((flux.kvs, errno.ENOENT), (Kvs(flux.client, "absent"), errno.ENOTSUP)):
        values = kvs.watch("absent", timeout=WAIT)
        with pytest.raises(pytest_flux.FluxError) as caught:
            next(values)
        assert caught.value.errnum == errnum


def test_other_commits_do_not_end_the_wait_for_a_key(flux):
    values = flux.kvs.watch("later", wait=True, full=True, timeout=WAIT)
    flux.kvs.put("other", "1")
    flux.kvs.put("later", "2")
    assert next(values) == b"2"


def test_the_namespace_may_be_created_later(flux):
    kvs = Kvs(flux.client, "later")
    values = kvs.watch("key", wait=True, timeout=WAIT)
    kvs.create_namespace("later")
    kvs.put("key", "1")
    assert next(values) == b"1"


def test_a_watch_that_is_never_read_ends_its_request(flux):
    def count():
        return flux.rpc("kvs-watch.stats-get")["watchers"]

    before = count()
    closed, dropped = flux.kvs.watch("a", wait=True), flux.kvs.watch("b")
    assert count() == before + 2
    closed.close()
    del dropped
    assert count() == before
