"""The moment at which ``--flux-dump`` looks at a reused instance."""

import pytest

import pytest_flux


@pytest.mark.slow
@pytest.mark.parametrize(("option", "errors"), [("-q", 3), ("--flux-strict", 4)])
def test_the_dump_of_a_failed_teardown_precedes_the_restoration(run, pytester, option, errors):
    source = """
        import pytest

        @pytest.fixture(autouse=True)
        def work(flux_instance): flux_instance.kvs.put("answer", "42")

        @pytest.fixture
        def narrow():
            yield
            assert False

        @pytest.fixture(scope="class")
        def wide(flux_instance):
            yield
            assert False

        def test_first(narrow): pass
        def test_only_leaks(): pass
        class TestWide:
            def test_it(self, wide): pass
        def test_last(narrow): pass
    """
    options = ("-p", "no:randomly", "--flux-scope=module", "--flux-dump=failed", "--flux-dump-dir=dumps")
    run(source, option, *options).assert_outcomes(passed=4, errors=errors)
    paths = list((pytester.path / "dumps").iterdir())
    assert len(paths) == errors
    for path in paths:
        with pytest_flux.open_dump(path) as dump:
            assert dump.kvs.get("answer") == b"42"
