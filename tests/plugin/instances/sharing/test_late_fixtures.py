"""Wide fixtures that are set up in the middle of a test."""

import pytest

pytestmark = pytest.mark.slow
OPTIONS = ("-p", "no:randomly", "--flux-scope=module")


def test_an_unrelated_fixture_adopts_nothing(run, engine):
    source = """
        import pytest

        @pytest.fixture(scope="module")
        def loop(): pass

        @pytest.fixture(scope="module")
        def nested(): pass

        @pytest.fixture(scope="module")
        def inner(): pass

        @pytest.fixture
        def work(flux_instance, request):
            flux_instance.submit(["false"])
            flux_instance.kvs.put("result", "1")
            request.getfixturevalue("nested")

        def test_first(flux_instance, work, request):
            request.getfixturevalue("tmp_path")
            assert [job.status for job in flux_instance.wait_all()] == ["FAILED"]

        def test_second(flux_instance):
            assert "result" not in flux_instance.kvs
            assert flux_instance.client.jobs.list() == []
            flux_instance.stop()

        def test_has_lost_nothing(flux_instance, loop, nested, tmp_path): pass

        @pytest.fixture(scope="class")
        def campaign(flux_instance, request):
            flux_instance.submit(["true"])
            request.getfixturevalue("inner")
            return flux_instance.wait_all()

        def test_campaign(campaign): assert len(campaign) == 1

        @pytest.fixture(autouse=True, scope="module")
        def like_pytest_asyncio(request):
            request.session.items[0].fixturenames.append("loop")
    """
    result = run(source, *OPTIONS, f"--flux-broker={engine}", "--flux-findings=error:fixture-state-lost")
    result.assert_outcomes(passed=4)


@pytest.mark.parametrize(
    ("argument", "command", "check"),
    [
        ("indirect", "queue stop", "queue status | grep stopped"),
        ("", "kvs put key=1", "kvs get key"),
        ("", "submit --urgency=0 true", "jobs -n | grep true"),
    ],
)
def test_a_fixture_keeps_a_change_that_it_has_repeated(run, argument, command, check):
    source = f"""
        import os, pytest

        @pytest.fixture(scope="module")
        def indirect(flux_instance): pass

        @pytest.fixture(scope="module")
        def prepared({argument}): assert os.system("flux {command}") == 0

        def test_first(flux_instance, request):
            flux_instance.run("flux {command}", check=True)
            with flux_instance.environ():
                request.getfixturevalue("prepared")

        def test_second(flux_instance, prepared): flux_instance.run("flux {check}", check=True)
    """
    run(source, *OPTIONS).assert_outcomes(passed=2)


def test_a_wide_fixture_keeps_the_instance_that_a_class_overrides(run):
    source = """
        import pytest, pytest_flux

        flux = pytest_flux.flux_instance(scope="module")

        @pytest.fixture(scope="module")
        def tool(request):
            return request.getfixturevalue("flux")

        def test_first(tool):
            assert tool.getattr("size") == "1"

        class TestOverride:
            @pytest.fixture
            def flux(self):
                return "a fake"

            def test_the_wide_fixture_keeps_its_instance(self, tool):
                assert tool.getattr("size") == "1"

            def test_the_test_gets_the_override(self, tool, flux):
                assert (tool.size, flux) == (1, "a fake")
    """
    run(source).assert_outcomes(passed=3)
