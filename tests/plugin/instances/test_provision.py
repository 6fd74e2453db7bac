"""How a fixture gets its instance. The rows and columns are those of the table in the manual."""

import glob
import tempfile

import pytest

from pytest_flux import Settings, start
from pytest_flux.plugin.instances.provision import Circumstances, Demand, Skip, decide
from tests.findings.support import avoids, produces

COLUMNS = {
    "reused": ({}, Circumstances()),
    "shared": ({"is_shared": True}, Circumstances(can_share=True)),
    "kept alive": ({}, Circumstances(keeps_alive=True)),
    "attached": ({}, Circumstances(uri="local:///site")),
}
FRESH = {"is_fresh": True}
HARMFUL = {"is_fresh": True, "is_harmful": True}
# A star means that the instance stays warm, and a 1 that the fixture gives it up after one test.
TABLE = [
    ({}, {}, "reused* shared kept* attached"),
    ({}, {"is_wide": False}, "private1 shared1 kept1 attached1"),
    ({}, FRESH, "private1 private1 private1 attached1"),
    ({"rundir": "run"}, FRESH, "private1 private1 kept1 attached1"),
    ({"statedir": "state"}, FRESH, "private1 private1 kept1 attached1"),
    ({"attrs": {"statedir": "state"}}, FRESH, "private1 private1 kept1 attached1"),
    ({"broker_opts": ("-Sstatedir=state",)}, FRESH, "private1 private1 kept1 attached1"),
    ({"statedir": "state"}, HARMFUL, "private1 private1 private1 attached1"),
    ({"statedir": "state", "rundir": "run"}, HARMFUL, "private1 private1 private1 attached1"),
    ({"recovery": "dump.tar"}, HARMFUL, "private1 private1 private1 attached1"),
    ({"statedir": "state"}, {}, "reused shared kept attached"),
    ({"recovery": "dump.tar"}, {}, "reused shared kept attached"),
    ({"rundir": "run"}, {}, "reused shared kept attached"),
    ({"sandbox": True}, {}, "private1 private1 private1 skip"),
    ({"clock": "manual"}, {}, "reused* private1 kept* attached"),
    ({"restore": False}, {}, "reused* shared* reused* attached*"),
    ({"restore": False}, FRESH, "private1 private1 private1 attached1"),
    ({"restore": False, "rundir": "run"}, {}, "reused* shared* reused* attached*"),
    ({"restore": False, "clock": "manual"}, {}, "reused* reused* reused* attached*"),
    ({"restore": False, "sandbox": True}, {}, "reused* reused* reused* skip"),
]


def outcome(settings, request, run):
    provision = decide(Settings(**settings), Demand(**{"is_wide": True, **request}), run)
    if isinstance(provision, Skip):
        return "skip"
    if provision.is_for_one_test:
        assert not provision.stays_warm
        return f"{provision.source.value}1"
    return f"{provision.source.value}*" if provision.stays_warm else provision.source.value


@pytest.mark.parametrize(("settings", "asked", "expected"), TABLE, ids=str)
def test_table(settings, asked, expected):
    assert [outcome(settings, asked | more, run) for more, run in COLUMNS.values()] == expected.split()


@pytest.mark.parametrize(
    ("settings", "asked", "run", "expected"),
    [
        ({}, {"is_shared": True}, Circumstances(), "reused*"),
        ({}, {"is_shared": True}, Circumstances(keeps_alive=True), "kept*"),
        ({}, {"is_shared": True}, Circumstances(can_share=True, keeps_alive=True), "shared"),
        ({"clock": "manual"}, {"is_shared": True}, Circumstances(), "private1"),
        ({"clock": "manual"}, {"is_shared": True}, Circumstances(uri="local:///site"), "attached"),
        ({}, {"is_of_factory": True}, Circumstances(keeps_alive=True), "new"),
        ({}, {"is_of_factory": True, "is_wide": False}, Circumstances(keeps_alive=True), "private1"),
        ({"sandbox": True}, {"is_of_factory": True}, Circumstances(), "private1"),
        ({"restore": False}, {}, Circumstances(is_repeated=True), "skip"),
        ({"restore": False}, {"is_wide": False}, Circumstances(is_repeated=True), "private1"),
    ],
    ids=str,
)
def test_other_combinations(settings, asked, run, expected):
    assert outcome(settings, asked, run) == expected


@pytest.fixture
def run_kept(run, monkeypatch):
    """Run with --flux-keep-alive, in a TMPDIR whose instances the sweep may stop."""
    with tempfile.TemporaryDirectory(prefix="k-") as directory:
        monkeypatch.setenv("TMPDIR", directory)
        yield lambda source: run(source, "--flux-keep-alive")
        assert glob.glob(f"{directory}/pytest-flux-*/*.json")
        run("", "--flux-sweep")


@pytest.mark.slow
def test_keeping_alive_spares_a_statedir_and_follows_a_dump(run_kept):
    source = """
        import pytest, pytest_flux

        recovered = pytest_flux.flux_instance(recovery="dump.tar", rundir="run")
        of_statedir = pytest_flux.flux_instance(recovery="state")

        @pytest.mark.flux(statedir="state")
        def test_save(flux_instance):
            flux_instance.kvs.put("key", "old")
            flux_instance.dump("dump.tar")

        def test_old(recovered, of_statedir):
            assert recovered.kvs.get_text("key") == of_statedir.kvs.get_text("key") == "old"
            open("pids", "w").write(recovered.getattr("broker.pid") + of_statedir.getattr("broker.pid"))

        def test_same(recovered, of_statedir):
            assert open("pids").read() == recovered.getattr("broker.pid") + of_statedir.getattr("broker.pid")

        @pytest.mark.flux(statedir="state")
        def test_change(flux_instance):
            assert flux_instance.kvs.get_text("key") == "old"
            flux_instance.kvs.put("key", "new")
            flux_instance.dump("dump.tar")

        def test_new(recovered, of_statedir):
            assert recovered.kvs.get_text("key") == of_statedir.kvs.get_text("key") == "new"
    """
    run_kept(source).assert_outcomes(passed=5)


@pytest.mark.slow
def test_a_shared_fixture_with_a_clock_is_set_up_for_each_test(run):
    source = """
        import pytest

        pytestmark = pytest.mark.flux(clock="manual", attrs={"clock.start": "1893456000"})

        @pytest.fixture(scope="session")
        def prepared(flux_instance):
            flux_instance.kvs.put("key", "1")
            return flux_instance

        @pytest.mark.parametrize("again", [0, 1])
        def test_it(prepared, again):
            assert "key" in prepared.kvs
            assert prepared.clock.now().timestamp() == 1893456000
            prepared.clock.advance("1h")
    """
    run(source, "--flux-shared").assert_outcomes(passed=2)


@pytest.mark.slow
def test_each_package_has_its_own_instance(run, pytester):
    pytester.makeconftest("import pytest_flux; of_root = pytest_flux.flux_instance(scope='package')")
    for package in ("a", "a/test_2", "b"):
        pytester.mkpydir(package)
    for module in ("a/test_1", "a/test_2/test_inner", "a/test_3", "b/test_1", "test_0", "test_z"):
        source = "def test(flux_instance, of_root): print('USES', __package__ or '-', flux_instance.uri, of_root.uri)"
        (pytester.path / f"{module}.py").write_text(source)
    result = run("", "--flux-scope=package", "-s")
    result.assert_outcomes(passed=6)
    uses = [line.partition("USES")[2].split() for line in result.outlines if "USES" in line]
    assert len({(package, uri) for package, uri, _ in uses}) == len({uri for _, uri, _ in uses}) == 4
    assert len({of_root for _, _, of_root in uses}) == 1


@pytest.mark.slow
@produces("fresh-ignored")
@avoids("fresh-ignored")
def test_a_filter_can_stop_a_fresh_test_before_it_uses_an_existing_instance(run):
    source = """
        import pytest

        def test_plain(flux_instance): pass

        @pytest.mark.flux(fresh=True)
        def test_noticed(flux_instance): pass

        @pytest.mark.flux(fresh=True, findings="error:fresh-ignored")
        def test_stopped(flux_instance): flux_instance.kvs.put("damage", "1")
    """
    with start(broker="embedded") as flux:
        result = run(source, f"--flux-uri={flux.uri}", "--flux-scope=module")
        assert "damage" not in flux.kvs
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["*test_noticed*fresh=True has no effect*"])
    result.stdout.no_fnmatch_line("*test_plain*")
