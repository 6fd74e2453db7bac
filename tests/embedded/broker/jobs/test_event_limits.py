"""Memos, updates and events that are malformed, too deep or too large."""

import errno

import pytest

import pytest_flux
from pytest_flux import FluxError
from pytest_flux.protocol import changes


def nested(depth):
    value = 1
    for _ in range(depth):
        value = {"attributes": value}
    return value


@pytest.mark.slow
@pytest.mark.since(changes.BOUNDED_MEMOS)
def test_invalid_memos_and_updates_are_rejected(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit(["true"], urgency=0)
        for topic, key in (("job-manager.memo", "memo"), ("job-manager.update", "updates")):
            for value, words in (
                ([1], "must be an? (JSON )?object"),
                (nested(129), "nesting depth of 128"),
                ({"attributes": "x" * (1 << 20)}, "size of 1048593 bytes exceeds"),
            ):
                with pytest.raises(FluxError, match=words) as caught:
                    flux.rpc(topic, {"id": job.id, key: value})
                assert caught.value.errno == errno.EINVAL
        flux.rpc("job-manager.memo", {"id": job.id, "memo": nested(128)})
        flux.rpc("job-manager.post-event.post", {"id": job.id, "name": "x" * 53})
        for name in ("x" * 54, "a b", "a=b"):
            with pytest.raises(FluxError) as caught:
                flux.rpc("job-manager.post-event.post", {"id": job.id, "name": name})
            assert caught.value.errno == errno.EINVAL
        job.cancel()


def test_an_older_site_has_no_limits():
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.89.0"}}) as flux:
        job = flux.submit(["true"], urgency=0)
        flux.rpc("job-manager.memo", {"id": job.id, "memo": nested(129)})
        assert job.info()["annotations"]["user"] == nested(129)
        job.cancel()
