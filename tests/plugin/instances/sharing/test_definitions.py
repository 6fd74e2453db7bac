"""Instance fixtures follow pytest's parameters and overrides."""

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


def test_a_computed_setting_follows_only_the_parameters_that_it_uses(run):
    source = """
        import pytest, pytest_flux

        @pytest.fixture(scope="module", params=[0, 1, 2])
        def nodes(request): return request.param or pytest.skip("no nodes")

        @pytest.fixture(scope="module")
        def site(nodes): return nodes

        @pytest.fixture(scope="module", params="ab")
        def other(): pass

        direct = pytest_flux.flux_instance(scope="module", size=lambda request: request.getfixturevalue("nodes"))
        indirect = pytest_flux.flux_instance(scope="module", size=lambda request: request.getfixturevalue("site"))
        sizes = [1]
        once = pytest_flux.flux_instance(scope="module", size=lambda request: sizes.pop())

        def test_direct(direct, nodes): assert direct.size == nodes
        def test_indirect(site, indirect): assert indirect.size == site
        def test_unused(other, once): pass

        @pytest.mark.parametrize("nodes", [5])
        def test_same_name(direct, nodes): pass
    """
    run(source, "-p", "no:randomly").assert_outcomes(passed=7, skipped=2)


def test_only_an_instance_fixture_hides_the_one_that_it_overrides(run, pytester):
    pytester.makeconftest("import pytest_flux; flux = pytest_flux.flux_instance(scope='session')")
    source = """
        import os, pytest, pytest_flux
        from pytest_flux.faults import drain

        def check(flux): assert os.environ["FLUX_URI"] == flux.uri

        def test_earlier(flux): check(flux)

        class TestOverride:
            flux = pytest_flux.flux_instance(size=2, scope="session")

            @pytest.mark.flux_faults(drain(rank=1))
            def test_declared(self, flux): check(flux)

            def test_looked_up(self, request): check(request.getfixturevalue("flux"))

            class TestWrapped:
                @pytest.fixture
                def flux(self, flux): return flux

                def test_it(self, flux): check(flux)

        class TestLookup:
            @pytest.fixture
            def flux(self, request): return request.getfixturevalue("flux")

            def test_it(self, flux): check(flux)
    """
    run(source, "-p", "no:randomly", "--flux-environ=test").assert_outcomes(passed=5)


HOLDERS = """
    import pytest

    @pytest.fixture(scope="session")
    def inner(cluster): return cluster

    @pytest.fixture(scope="session")
    def tool(inner): return inner
"""
HEAD = """
    import os, pytest, pytest_flux
    from pytest_flux.faults import kill, refuse
    from shared import cluster

    pytestmark = pytest.mark.flux(findings=["error:job-failed", "error:missed-fault"])

    def is_entered(flux): return os.environ["FLUX_URI"] == flux.uri
"""
IMPORTED = """
    @pytest.mark.flux_faults(kill(job="victim"))
    @pytest.mark.flux(findings=["ignore:job-failed", "error:missed-fault"])
    class TestFaults:
        def test_held(self, tool):
            assert is_entered(tool) and tool.submit(["sleep", "20"], name="victim").wait().returncode

        def test_both(self, tool, cluster):
            assert is_entered(cluster) and cluster.submit(["sleep", "20"], name="victim").wait().returncode

    @pytest.mark.flux_faults(refuse())
    def test_each_instance_gets_a_fault_once(tool, cluster):
        assert len(tool.faults.history + cluster.faults.history) == len({tool.uri, cluster.uri})

    def test_own_import_looked_up(tool, request): assert is_entered(request.getfixturevalue("cluster"))
    def test_holder_looked_up(request): assert is_entered(request.getfixturevalue("tool"))
    def test_wrong(tool): tool.submit(["false"]).wait()
"""
OVERRIDDEN = """
    cluster = pytest_flux.flux_instance(scope="session")

    @pytest.mark.flux_faults(refuse())
    def test_held(tool): assert not is_entered(tool) and not tool.faults.history

    def test_wrong(tool): tool.submit(["false"]).wait()
"""


@pytest.mark.parametrize("how", ["imported", "attached", "overridden"])
def test_an_instance_that_a_cached_fixture_still_holds(run, pytester, how):
    pytester.makeconftest(HOLDERS)
    pytester.makepyfile(
        shared="import pytest_flux; cluster = pytest_flux.flux_instance(scope='session')",
        test_earlier="from shared import cluster\ndef test_it(tool): pass",
    )
    source = HEAD + (OVERRIDDEN if how == "overridden" else IMPORTED)
    with pytest_flux.start(broker="embedded") as flux:
        options = [f"--flux-uri={flux.uri}"] if how == "attached" else []
        result = run(source, "-p", "no:randomly", "--flux-environ=test", *options)
    result.assert_outcomes(passed=source.count("def test_"), failed=1)
    result.stdout.fnmatch_lines(["FAILED test_it.py::test_wrong*"])


def test_an_autouse_holder_leaves_tests_their_own_instances(run, pytester):
    pytester.makeconftest(HOLDERS.replace('"session"', '"session", autouse=True'))
    pytester.makepyfile(
        shared="import pytest_flux; cluster = pytest_flux.flux_instance(scope='session')",
        test_earlier="from shared import cluster\ndef test_it(): pass",
    )
    source = """
    @pytest.mark.flux_faults(refuse())
    def test_lookup(request):
        uri, own = os.environ["FLUX_URI"], request.getfixturevalue("cluster")
        assert own.uri == uri and own.faults.history

    @pytest.fixture
    def look_up(request): return request.getfixturevalue

    @pytest.mark.flux_faults(refuse())
    def test_lookup_by_a_fixture(look_up): assert look_up("cluster").faults.history
    """
    run(HEAD + source, "-p", "no:randomly", "--flux-environ=test").assert_outcomes(passed=3)


def test_a_held_import_does_not_become_the_first_instance(run, pytester):
    pytester.makeconftest(HOLDERS)
    source = f"{HEAD}\n    from shared import first\n    def test_it(first, tool): assert is_entered(first)"
    shared = "import pytest_flux; first, cluster = (pytest_flux.flux_instance(scope='session') for _ in 'ab')"
    pytester.makepyfile(shared=shared, test_earlier=source)
    run(source, "-p", "no:randomly", "--flux-environ=test").assert_outcomes(passed=2)
