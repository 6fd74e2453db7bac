"""A guest's commands give the results that were recorded on a real system instance."""

from __future__ import annotations

import importlib.util

import pytest

import pytest_flux
from tests.embedded.broker.guests.banks.conftest import BANKS, SITE
from tests.embedded.broker.guests.banks.recording import BUSY, SNIPPETS, run
from tests.parity.differences import DIFFERENCES
from tests.parity.scripting import read

SCRIPTS = read(SNIPPETS)


@pytest.fixture(scope="module")
def site():
    cluster = (SITE, BANKS, BANKS.with_name("queues.json"))
    recorded = {"pytest-flux": {"flux-version": "0.88.0"}}
    with pytest_flux.start(broker="embedded", role="guest", cluster=cluster, conf=recorded) as instance:
        yield instance


@pytest.mark.slow
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.title)
def test_snippet(site, script):
    if "flux python" in script.text and importlib.util.find_spec("flux") is None:
        pytest.skip("flux-python is not installed")
    if script.text.startswith(BUSY):
        site.other_users.submit("10m", urgency="hold", name="true")
        site.other_users.submit("10m", nodes=1, exclusive=True, name="sleep").wait("RUN")
    try:
        assert run(script, environ=site.env) == script.embedded
    finally:
        site.cancel_all()
        site.other_users.cancel_all()
        site.wait_all()


def test_differences_have_names():
    assert {script.difference for script in SCRIPTS} - {""} <= set(DIFFERENCES)
