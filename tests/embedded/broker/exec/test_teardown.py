"""A cancelled job waits 25 s for the background processes of its tasks. The end of a test must not."""

import time

import pytest

import pytest_flux

pytestmark = pytest.mark.slow

LEAVES_A_PROCESS = "id=$(flux submit -N2 sh -c '(while kill -0 $$; do :; done; echo up; sleep 1000) &')"
SCRIPT = f"{LEAVES_A_PROCESS}; flux job wait-event -Wq -p output -c2 -m stream=stdout $id data"


@pytest.mark.parametrize("last_command", ["true", "flux cancel $id"])
def test_an_instance_stops_promptly(last_command):
    with pytest_flux.start(2, broker="embedded") as flux:
        flux.run(f"{SCRIPT}; {last_command}", check=True)
        began = time.monotonic()
    assert time.monotonic() - began < 15


def test_a_shared_instance_is_restored(pytester, run_pytest):
    pytester.makepyfile(f"""
        uris = []

        def test_first(flux_instance):
            uris.append(flux_instance.uri)
            flux_instance.run({SCRIPT!r}, check=True)

        def test_second(flux_instance):
            assert uris == [flux_instance.uri]
        """)
    run_pytest("--flux-broker=embedded", "--flux-scope=module", "--flux-size=2").assert_outcomes(passed=2)
