"""Inside an allocation, a test that forgets ``environ()`` is reported."""

import re

import pytest

import pytest_flux
from tests.findings.support import avoids, produces

SOURCE = """
    import subprocess, pytest, pytest_flux

    wide = pytest_flux.flux_instance(scope="module")

    def tool(env=None):
        subprocess.run(["flux", "run", "true"], env=env, check=True)

    @pytest.fixture(scope="module")
    def saved(wide):
        return wide.env

    def test_forgets(flux_instance):
        tool()

    def test_forgets_and_looks(flux_instance):
        flux_instance.program("solver")
        tool()
        assert all(flux_instance.wait_all()) and not flux_instance.jobs

    def test_forgets_with_start():
        with pytest_flux.start(broker="embedded"):
            tool()

    def test_enters(flux_instance):
        with flux_instance.environ():
            subprocess.run(["flux", "getattr", "rank"], check=True)

    def test_asks(flux_instance):
        assert flux_instance.getattr("rank") == "0"

    def test_saves(saved):
        tool(saved)

    def test_uses_saved(saved):
        tool(saved)

    def test_forgets_later(wide):
        tool()

    def test_forgets_and_fails(flux_instance):
        tool()
        assert flux_instance.wait_all()

    def test_removes(flux_instance, monkeypatch):
        monkeypatch.delenv("FLUX_URI")

    def test_without_instance():
        pass
    """


@pytest.fixture
def enclosing():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


def noticed(result):
    return re.findall(r"::test_(\w+): .*never used its own instance.*environ\(\)", result.stdout.str())


@produces("enclosing-instance")
@avoids("enclosing-instance")
@pytest.mark.slow
def test_only_tests_that_ignore_their_instance_are_reported(run, enclosing):
    with enclosing.environ():
        result = run(SOURCE, "--flux-findings=error")
    result.assert_outcomes(passed=10, failed=1)
    names = ["forgets", "forgets_and_looks", "forgets_with_start", "forgets_later", "forgets_and_fails"]
    assert noticed(result) == names
    assert len(enclosing.jobs) == 5


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--flux-attach", "--flux-environ=test"])
def test_options_that_set_the_instance(run, enclosing, option):
    with enclosing.environ():
        result = run("def test_it(flux_instance): pass", option)
    result.assert_outcomes(passed=1)
    assert not noticed(result)
