"""``cores`` and ``gpus`` give way to resources from a nearer place, and otherwise conflict with them."""

import pytest

import pytest_flux
from pytest_flux.plugin.settings import resolve_settings

SITE, COUNTS = {"cluster": "site.toml"}, {"cores": 5, "gpus": 1}


@pytest.fixture
def resolve(pytester, monkeypatch):
    """Return the counts of a call with the keywords ``call``, in a test and a module with these markers."""
    # The inner session runs in this process, whose fork server must outlive it.
    monkeypatch.setattr("pytest_flux.launcher.forkserver.close", lambda: None)
    pytester.makefile(".toml", site='[[resource.config]]\nhosts = "n1"\ncores = "0-2"', banks="[banks.lab]")

    def counts(*arguments, ini="", module=(), test=(), call=()):
        pytester.makeini(f"[pytest]\n{ini}")
        source = f"""
            import pytest
            pytestmark = pytest.mark.flux(**{dict(module)})
            @pytest.mark.flux(**{dict(test)})
            def test_it(): pass
        """
        [item] = pytester.getmodulecol(source, configargs=arguments).collect()
        settings = resolve_settings.of_node(item, dict(call))
        return settings.cores, settings.gpus

    return counts


@pytest.mark.slow
@pytest.mark.parametrize(
    "places",
    [
        {"ini": "flux_cores = 5", "module": SITE},
        {"ini": "flux_gpus = 1", "test": {"recovery": True}},
        {"module": COUNTS, "test": SITE},
        {"test": COUNTS, "call": {"conf": {"fake-resources": {"nnodes": 2}}}},
    ],
)
def test_inherited_counts_give_way(resolve, places):
    assert resolve(**places) == (None, None)


def test_the_ini_file_gives_way_to_the_command_line(resolve):
    assert resolve("--flux-cluster=site.toml", ini="flux_cores = 5") == (None, None)


@pytest.mark.slow
def test_settings_without_resources_keep_them(resolve, tmp_path):
    others = {"cluster": "banks.toml", "conf": {"resource": {"noverify": True}}, "statedir": str(tmp_path)}
    assert resolve("--flux-cores=5", test={"gpus": 1}, call=others) == (5, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "places",
    [{"test": SITE | COUNTS}, {"module": SITE, "test": COUNTS}, {"ini": "flux_cores = 5\nflux_cluster = site.toml"}],
)
def test_other_counts_are_not_ignored(resolve, places):
    with pytest.raises(pytest.UsageError, match=r"cores=5.*already come from the cluster"):
        resolve(**places)


@pytest.mark.slow
def test_a_statedir_replaces_them_by_its_own(resolve, tmp_path):
    with pytest_flux.start(broker="embedded", statedir=tmp_path, cores=7) as flux:
        flux.submit(["true"]).check()
    assert resolve(module=COUNTS, test={"statedir": str(tmp_path)}) == (7, 0)


TWO_SHAPES = """
    import pytest

    @pytest.mark.flux(cores=[3, 5])
    def test_it(flux_instance):
        cores = flux_instance.run("flux resource list -s all -no {ncores}").stdout
        assert int(cores) == flux_instance.settings.cores
"""


@pytest.mark.slow
def test_an_instance_with_other_counts_is_not_reused(run):
    run(TWO_SHAPES, "--flux-scope=session").assert_outcomes(passed=2)


@pytest.mark.slow
def test_an_existing_instance_must_have_them(run):
    with pytest_flux.start(broker="embedded", cores=5) as flux:
        result = run(TWO_SHAPES, f"--flux-uri={flux.uri}", "-rs")
    result.assert_outcomes(passed=1, skipped=1)
    result.stdout.fnmatch_lines(["*cores=3 was requested*5 cores*"])
