"""A wide fixture that has relied on the block of another one never cleans up in the user's Flux."""

import pytest

pytestmark = pytest.mark.slow

BLOCK = "flux_instance.environ()"
PATCH = "patch.dict(os.environ, flux_instance.env)"
NESTED = f"{BLOCK}, patch.dict(os.environ, FLUX_URI=subprocess.getoutput('flux uri --local $(flux alloc --bg -n1)'))"
SOURCE = """
    import os, subprocess
    from unittest.mock import patch
    import pytest, pytest_flux

    @pytest.fixture(scope="module", autouse=True)
    def before():
        yield
        probe("before")

    @pytest.fixture(scope="module", autouse=True)
    def holder(before, flux_instance):
        with {block}:
            yield

    @pytest.fixture(scope="module")
    def inside():
        yield
        probe("inside")

    @pytest.fixture(scope="session")
    def wider():
        yield
        probe("wider")

    def test_first(inside): pass
    def test_second(wider): pass

    @pytest.mark.flux(size=2)
    def test_third(): pass
"""


@pytest.mark.parametrize("block", [BLOCK, PATCH, NESTED], ids=["block", "patch", "nested"])
def test_only_a_fixture_that_relied_on_the_block_loses_the_address(cluster, block):
    cluster.add_jobs("before", "inside", "wider")
    cluster.pytest(SOURCE.format(block=block), "--flux-scope=module", "-oflux_isolate=false").assert_outcomes(
        passed=3
    )
    assert cluster.reached() == {"before", "wider"}


def test_an_attached_instance_stays_reachable(cluster):
    cluster.add_jobs("before", "inside", "wider")
    source = SOURCE.format(block=BLOCK).replace("size=2", "fresh=True")
    cluster.pytest(
        source, "--flux-scope=module", "-oflux_isolate=false", f"--flux-uri={cluster.instance.uri}"
    ).assert_outcomes(passed=3)
    assert cluster.reached() == {"before", "inside", "wider"}


@pytest.mark.parametrize(("block", "indent"), [(BLOCK, ""), (PATCH, "    ")], ids=["after", "inside"])
def test_a_fixture_with_a_block_of_its_own(cluster, block, indent):
    cluster.add_jobs("before", "inside")
    own_block = "def inside():\n        with pytest_flux.start(broker='embedded') as own, own.environ():\n    "
    source = SOURCE.format(block=block).replace("def inside():\n", own_block)
    source = source.replace('probe("inside")', f'{indent}probe("inside")').replace("(wider)", "()")
    cluster.pytest(source, "--flux-scope=module", "-oflux_isolate=false").assert_outcomes(passed=3)
    assert "inside" not in cluster.reached()


@pytest.mark.parametrize(
    ("command", "errors"),
    [
        (["flux", "kvs", "unlink", "key"], 0),
        ("cd / && flux kvs unlink key", 0),
        (["bash", "-ec", "LC_ALL=C timeout 60 flux kvs unlink key"], 0),
        ("set -e\necho cleaning up\nfor key in a b; do\n  flux kvs unlink $key\ndone\n", 0),
        ("# Remove the key; quietly.\nflux kvs unlink \\\n  key >/dev/null 2>&1", 0),
        ("flux jobs; echo finished >absent/status", 1),
        ("flux jobs & test -e absent", 1),
        ("flux cancel ${ABSENT:?}", 1),
        ("set -e; test -e absent; flux jobs", 1),
        ("test -e absent || exit 1\nflux jobs", 1),
        ("if test -d /; then\n  false\nelse\n  flux jobs\nfi", 1),
        ("cd /absent && flux jobs", 1),
        ("flux jobs >absent/jobs", 1),
        ("set -u; echo $ABSENT; flux jobs", 1),
        ("flux jobs; test -e absent", 1),
        ("flux jobs | grep -q absent", 1),
        ("test -e absent && flux jobs", 1),
        ("grep flux absent", 1),
        (["flux2"], 1),
    ],
)
def test_lost_state_excuses_only_flux_commands(pytester, run_pytest, command, errors):
    pytester.makepyfile(f"""
        import subprocess, pytest

        @pytest.fixture(scope="module", autouse=True)
        def holder(flux_instance):
            with flux_instance.environ():
                yield

        @pytest.fixture(scope="module")
        def key():
            subprocess.check_call(["flux", "kvs", "put", "key=1"])
            yield
            subprocess.check_call({command!r}, shell={isinstance(command, str)})

        def test_first(key): pass

        @pytest.mark.flux(size=2)
        def test_second(): pass
    """)
    run_pytest("--flux-broker=embedded", "--flux-scope=module").assert_outcomes(passed=2, errors=errors)
