"""An ``environ()`` block that a generator has left open ends with the fixture of its instance."""

import pytest

SOURCE = """
    import os, sys, pytest, pytest_flux

    of_class = pytest_flux.flux_instance(scope="class")
    generators = []

    def state():
        return [os.environ.get(name) for name in ("FLUX_URI", "PATH", "PYTHONPATH")], list(sys.path)

    def uris(flux):
        with flux.environ():
            yield os.environ["FLUX_URI"]

    def leave_open(flux):
        generators.append(uris(flux))
        assert next(generators[-1]) == flux.uri

    def test_before():
        global before
        before = state()

    def test_fixture_and_factory(flux_instance, flux_instance_factory, monkeypatch):
        leave_open(flux_instance)
        leave_open(flux_instance_factory())
        monkeypatch.setenv("FLUX_URI", "patched")

    def test_after_function():
        assert state() == before

    class TestClass:
        def test_open(self, of_class):
            leave_open(of_class)

        def test_other_instance(self, flux_instance):
            leave_open(flux_instance)

        def test_still_open(self, of_class):
            assert os.environ["FLUX_URI"] == of_class.uri

    def test_after_class():
        assert state() == before

    def test_late_end_changes_nothing(flux_instance):
        with flux_instance.environ():
            inside = state()
            for generator in generators:
                generator.close()
            assert state() == inside
"""


@pytest.mark.slow
@pytest.mark.parametrize("environ", ["no", "test"])
def test_block_ends_with_the_fixture(run, environ):
    run(SOURCE, f"--flux-environ={environ}", "-Werror").assert_outcomes(passed=8)


@pytest.mark.parametrize("body", ["pass", pytest.param("raise KeyboardInterrupt", marks=pytest.mark.slow)])
def test_the_cleanup_of_another_fixture_stays_inside_its_block(run, pytester, body):
    """A fixture's teardown inside ``environ()`` still sees the test instance's ``FLUX_URI``.

    Otherwise, a ``flux cancel --all`` in the teardown would cancel the user's own jobs.
    """
    source = f"""
        import contextlib, os, pathlib, pytest

        @pytest.fixture
        def stack():
            with contextlib.ExitStack() as stack:
                yield stack
                pathlib.Path("in-cleanup").write_text(os.environ.get("FLUX_URI", ""))

        def test(stack, flux_instance):
            stack.enter_context(flux_instance.environ())
            pathlib.Path("in-test").write_text(flux_instance.uri)
            {body}
    """
    run(source)
    assert (pytester.path / "in-cleanup").read_text() == (pytester.path / "in-test").read_text()


@pytest.mark.slow
def test_block_ends_before_the_next_parameter(run):
    source = """
        import os, pytest

        blocks = []

        @pytest.fixture(scope="module", params=[1, 2])
        def flux(flux_instance_factory):
            assert "FLUX_URI" not in os.environ
            return flux_instance_factory()

        def test(flux):
            blocks.append(flux.environ())
            blocks[-1].__enter__()
    """
    run(source).assert_outcomes(passed=2)
