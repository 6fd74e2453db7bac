"""Instances that are ready before they are needed."""

from __future__ import annotations

import pytest

import pytest_flux
from tests.plugin.conftest import Run


def test_prestart_boots_the_next_instances_during_a_test(run: Run) -> None:
    result = run(
        """
        import pytest
        from pytest_flux.plugin.instances.run import pool_of

        def ready(request):
            return [instance.size for instance in pool_of(request.config).starter.ready]

        def test_one(flux_instance, request):
            assert ready(request) == [2, 1]

        @pytest.mark.flux(size=2)
        def test_two(flux_instance, request):
            assert flux_instance.client.size == 2 and ready(request) == [1]

        def test_three(flux_instance, request):
            assert flux_instance.client.size == 1 and ready(request) == []
        """,
        "--flux-prestart=2",
    )
    result.assert_outcomes(passed=3)


@pytest.mark.slow
def test_a_failed_prestart_affects_only_its_own_test(run: Run) -> None:
    result = run(
        """
        import pytest

        def test_innocent(flux_instance): pass

        @pytest.mark.flux(attrs={"broker.rc1_path": "echo cannot start; exit 7"})
        def test_culprit(flux_instance): pass

        def test_innocent_too(flux_instance): pass
        """,
        "--flux-prestart=2",
    )
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["_* setup *test_culprit*", "*cannot start*"])


@pytest.mark.slow
def test_unused_prestarted_instances_are_stopped(run: Run) -> None:
    # The suite's own leak check would find it.
    source = "def test_a(flux_instance): assert False\ndef test_b(flux_instance): pass\n"
    result = run(source, "--flux-prestart=3", "-x")
    assert result.ret == pytest.ExitCode.TESTS_FAILED


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["module", "session"])
def test_the_next_shape_of_a_wide_scope_boots_meanwhile(run: Run, scope: str) -> None:
    result = run(
        """
        import pytest
        from pytest_flux.plugin.instances.run import pool_of

        def ready(request):
            return [instance.size for instance in pool_of(request.config).starter.ready]

        def test_one(flux_instance, request):
            assert ready(request) == [2]

        def test_same(flux_instance, request):
            assert ready(request) == [2]

        @pytest.mark.flux(size=2)
        def test_two(flux_instance, request):
            assert flux_instance.client.size == 2 and ready(request) == [3]

        @pytest.mark.flux(size=3)
        def test_three(flux_instance, request):
            assert flux_instance.client.size == 3 and ready(request) == []

        def test_again(flux_instance, request):
            assert flux_instance.client.size == 1 and ready(request) == []
        """,
        f"--flux-scope={scope}",
    )
    result.assert_outcomes(passed=5)


@pytest.mark.slow
def test_an_attached_run_starts_nothing_ahead(run: Run) -> None:
    with pytest_flux.start(broker="embedded") as flux:
        result = run(
            """
            from pytest_flux.plugin.instances.run import pool_of

            def test_one(flux_instance, request):
                assert pool_of(request.config).starter.ready == []

            def test_two(flux_instance): pass
            """,
            f"--flux-uri={flux.uri}",
            "--flux-prestart=1",
        )
        result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_prestart_does_not_pass_on_the_environment_or_cwd_of_a_test(run: Run) -> None:
    result = run(
        """
        import psutil, pytest, tempfile
        from pytest_flux.plugin.instances.run import pool_of

        @pytest.fixture
        def elsewhere(monkeypatch):
            # A long path would not be used.
            with tempfile.TemporaryDirectory(dir="/tmp") as directory:
                monkeypatch.setenv("TMPDIR", directory)
                monkeypatch.chdir(directory)
                yield directory
                monkeypatch.undo()

        def places(instance):
            return psutil.Process(instance.brokers[0].pid).cwd(), instance.rundir.rpartition("/")[0]

        def test_before(flux_instance, request):
            assert len(pool_of(request.config).starter.ready) == 1

        @pytest.mark.flux(size=2)
        def test_elsewhere(elsewhere, flux_instance):
            assert places(flux_instance) == (elsewhere, elsewhere)

        @pytest.mark.flux(size=3)
        def test_after(flux_instance, request):
            assert places(flux_instance)[0] == str(request.config.invocation_params.dir)
        """,
        "--flux-prestart=1",
    )
    result.assert_outcomes(passed=3)
