"""Settings and shared instances behave the same on embedded brokers and on a real Flux, with or without Fluxion."""

import errno

import pytest

import pytest_flux
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.scheduler import has_fluxion
from pytest_flux.protocol import changes

MODULE = """
from flux.brokermod import BrokerModule

def mod_main(h, *args):
    BrokerModule(h, *args).run()
"""
SCHEDULERS = "flux module list | grep -o '^sched-[a-z-]*' | sort | xargs"
MODULES = {
    "simple": "sched-simple\n",
    "fluxion": "sched-fluxion-feasibility sched-fluxion-qmanager sched-fluxion-resource\n",
}


def is_fluxion_installed(flux):
    return has_fluxion(find_engine(flux, {}), {})


@pytest.mark.slow
@pytest.mark.parametrize("scheduler", MODULES)
def test_scheduler_is_inherited_by_nested_instances(engine, scheduler, request):
    if (
        engine == "system"
        and scheduler == "fluxion"
        and not is_fluxion_installed(request.getfixturevalue("system_flux"))
    ):
        pytest.skip("this Flux has no Fluxion")
    with pytest_flux.start(broker=engine, scheduler=scheduler) as flux:
        assert flux.run(SCHEDULERS).stdout == MODULES[scheduler]
        assert flux.submit(["flux", "start", "sh", "-c", SCHEDULERS]).output(text=True).stdout == MODULES[scheduler]


@pytest.mark.slow
def test_scheduler_option_and_implied_scheduler(run):
    source = f"""
        import pytest

        def test_option(flux_instance):
            assert flux_instance.run({SCHEDULERS!r}).stdout == {MODULES["fluxion"]!r}

        @pytest.mark.flux(scheduler=None, conf={{"sched-fluxion-qmanager": {{"queue-policy": "easy"}}}})
        def test_implied(flux_instance):
            assert flux_instance.run("flux alloc -n1 flux module list").stdout.count("sched-fluxion") == 3

        @pytest.mark.flux(conf={{"sched-simple": {{"queue-policy": "easy"}}}})
        def test_table_of_the_other_scheduler(flux_instance):
            pass
        """
    result = run(source, "--flux-scheduler=fluxion", "-rs")
    result.assert_outcomes(passed=2, skipped=1)
    result.stdout.fnmatch_lines(["*sched-simple.queue-policy has no effect with the scheduler 'fluxion'*"])


@pytest.mark.system_flux
def test_settings_that_real_brokers_lack_skip_the_test(run, system_flux):
    source = """
        import pytest

        @pytest.mark.flux(conf=[
            {"sched-simple": {"queue-policy": "easy"}},
            {"fake-resources": {"kinds": [{"nnodes": 2}]}},
            {"exec": {"mock": "1s"}},
        ])
        def test(flux_instance):
            pass
        """
    result = run(source, f"--flux-broker={system_flux}", "-rs")
    result.assert_outcomes(skipped=3)
    for key in ("sched-simple.queue-policy", "fake-resources.kinds", "exec.mock"):
        result.stdout.fnmatch_lines([f"*{key} needs embedded brokers*"])


def test_fluxion_is_required_of_a_real_flux(run, tmp_path):
    broker = tmp_path / "flux-broker"
    broker.write_text("#!/bin/sh\n")
    broker.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(tmp_path))
        result = run("def test(flux_instance): pass", f"--flux-broker={broker}", "--flux-scheduler=fluxion", "-rs")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["*'fluxion' needs flux-sched or embedded brokers*"])


@pytest.mark.slow
@pytest.mark.since(changes.PYTHON_MODULES)
def test_modules_of_a_shared_instance(run, engine, pytester, flux_python):
    pytester.makepyfile(leftover=MODULE)
    source = """
        import os, pytest

        uris = []

        @pytest.fixture(autouse=True)
        def note(flux_instance):
            uris.append(flux_instance.uri)

        def test_leaves_a_module(flux_instance):
            flux_instance.run(["flux", "module", "load", os.path.abspath("leftover.py")], check=True)

        def test_reloads_a_module(flux_instance):
            assert uris[1] == uris[0]
            flux_instance.run("flux module reload heartbeat period=1h", check=True)

        def test_last(flux_instance):
            assert uris[2] != uris[1]
        """
    result = run(source, f"--flux-broker={engine}", "--flux-scope=session")
    result.assert_outcomes(passed=3)
    result.stdout.fnmatch_lines(["*test_leaves_a_module: *: module leftover", "*: module heartbeat reloaded"])
    result.stdout.no_fnmatch_line("*: process *")


@pytest.mark.slow
def test_module_reloaded_by_a_fixture_does_not_outlive_it(run):
    source = """
        import pytest

        uris = []

        class TestSlowHeart:
            @pytest.fixture(scope="class", autouse=True)
            @classmethod
            def slow_heart(cls, flux_instance):
                flux_instance.run("flux module reload heartbeat period=1h", check=True)

            @pytest.mark.parametrize("number", range(2))
            def test_shares_it(self, flux_instance, number):
                uris.append(flux_instance.uri)

        def test_later(flux_instance):
            assert uris[0] == uris[1] != flux_instance.uri
        """
    run(source, "--flux-scope=session").assert_outcomes(passed=3)


@pytest.mark.slow
def test_handle(run, engine, flux_python):
    source = "def test(flux_instance): assert flux_instance.handle().attr_get('rank') == '0'"
    run(source, f"--flux-broker={engine}").assert_outcomes(passed=1)


@pytest.mark.system_flux
def test_jobs_of_an_embedded_instance_get_its_flux(system_flux, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", system_flux.rpartition("/")[0], prepend=":")
    (tmp_path / "flux").touch(0o755)
    with pytest_flux.start(broker="embedded") as flux:
        assert flux.submit("command -v flux").output(text=True).stdout == flux.run("command -v flux").stdout
        chosen = flux.submit("command -v flux", env={"PATH": f"{tmp_path}:/usr/bin:/bin"})
        assert chosen.output(text=True).stdout == f"{tmp_path}/flux\n"


@pytest.mark.system_flux
def test_job_personality_with_one_broker(system_flux):
    with pytest_flux.start(broker=system_flux, personality="job") as flux:
        assert flux.submit(["true"]).wait() == 0
        assert flux.run(SCHEDULERS).stdout == MODULES["simple"]


@pytest.mark.system_flux
def test_real_broker_is_not_restarted_after_pmi(system_flux):
    with pytest_flux.start(2, broker=system_flux, personality="minimal") as flux:
        flux.kill(rank=1)
        with pytest.raises(pytest_flux.FluxError, match='personality="system"') as error:
            flux.brokers[1].start()
        assert error.value.errnum == errno.ENOTSUP


@pytest.mark.system_flux
@pytest.mark.since(changes.FIFO_SCHEDULER)
def test_embedded_instance_finds_installed_modules_by_name(system_flux, monkeypatch):
    monkeypatch.setenv("PATH", system_flux.rpartition("/")[0], prepend=":")
    with pytest_flux.start(broker="embedded") as flux:
        flux.run("flux module remove sched-simple && flux module load sched-fifo", check=True)
        assert flux.submit(["true"]).wait() == 0
