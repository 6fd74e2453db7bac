"""A cancelled job waits 25 s for the background processes of its tasks. The end of a test must not."""

import pytest

import pytest_flux

pytestmark = pytest.mark.slow

TASK = '(trap "touch ended.$FLUX_TASK_RANK" TERM; while kill -0 $$; do :; done; echo up; sleep 1000 & wait) &'
SCRIPT = f"id=$(flux submit -N2 sh -c '{TASK}'); flux job wait-event -Wq -p output -c2 -m stream=stdout $id data"


@pytest.mark.parametrize("last_command", ["true", "flux cancel $id"])
def test_the_end_of_an_instance_terminates_them(tmp_path, last_command):
    with pytest_flux.start(2, broker="embedded") as flux:
        flux.run(f"{SCRIPT}; {last_command}", cwd=tmp_path, check=True)
        assert not list(tmp_path.iterdir())
    assert sorted(path.name for path in tmp_path.iterdir()) == ["ended.0", "ended.1"]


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
