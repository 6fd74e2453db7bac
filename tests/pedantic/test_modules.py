"""Modules that flux-core lacks with a personality, and modules that it expects to be removed."""

import errno
from contextlib import nullcontext

import pytest

import pytest_flux
from pytest_flux.client.releases import ask
from tests.findings.support import avoids, produces, recorded

IDLE = """
from flux.brokermod import BrokerModule

def mod_main(h, *args):
    BrokerModule(h, *args).run()
"""

SCHEDULER = """
from flux.scheduler import Scheduler

class Idle(Scheduler):
    def schedule(self):
        pass

def mod_main(h, *args):
    Idle(h, *args).run()
"""


def codes(found):
    return {finding.code for finding in found}


@produces("beyond-personality")
@pytest.mark.parametrize(
    ("personality", "use"),
    [
        ("kvs", lambda flux: flux.submit(["true"]).check()),
        ("kvs", lambda flux: flux.run("flux resource list", check=True)),
        ("minimal", lambda flux: flux.kvs.put("key", "value")),
        ("job", lambda flux: flux.run("flux cron list", check=True)),
    ],
    ids=["submit", "command", "put", "cron"],
)
def test_a_service_beyond_the_personality_is_reported(personality, use):
    with recorded() as found, pytest_flux.start(broker="embedded", personality=personality) as flux:
        use(flux)
    assert codes(found) == {"beyond-personality"}


@pytest.mark.parametrize(
    ("personality", "present", "absent"),
    [
        pytest.param("minimal", "rexec", "kvs", marks=pytest.mark.since("0.79", "rexec is not a module")),
        ("kvs", "kvs", "job-ingest"),
        ("job", "sched", "cron"),
    ],
)
def test_pedantic_mode_has_the_services_of_flux_core(engine, personality, present, absent):
    with pytest_flux.start(broker=engine, personality=personality, pedantic=True) as flux:
        services = {name for module in ask(flux.client, "module.list")["mods"] for name in module["services"]}
        assert present in services
        with pytest.raises(pytest_flux.FluxError) as raised:
            flux.rpc(f"{absent}.ping", {})
        assert raised.value.errno == errno.ENOSYS


@avoids("beyond-personality")
@pytest.mark.parametrize("pedantic", [False, True])
def test_a_test_may_load_what_its_personality_lacks(pedantic):
    with recorded() as found, pytest_flux.start(broker="embedded", personality="kvs", pedantic=pedantic) as flux:
        flux.run("flux kvs put a=1 && flux module load cron && flux cron list", check=True)
    assert not found


@pytest.mark.slow
@pytest.mark.parametrize("pedantic", [False, True])
def test_the_plugin_uses_no_missing_service(pytester, run_pytest, pedantic):
    pytester.makepyfile(f"""
        import pytest

        @pytest.mark.flux(personality=["kvs", "minimal"], size=2, pedantic={pedantic})
        @pytest.mark.parametrize("passes", [True, False])
        def test(flux_instance, passes):
            assert passes
        """)
    result = run_pytest("--flux-broker=embedded", "--flux-scope=module", "--flux-report=page.html", "--flux-dump=all")
    result.assert_outcomes(passed=2, failed=2)
    result.stdout.no_fnmatch_line("*which flux-core lacks*")


@pytest.fixture
def module(flux_python, tmp_path):
    (tmp_path / "idle.py").write_text(IDLE)
    return tmp_path / "idle.py"


@produces("module-left-loaded")
@avoids("module-left-loaded")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "is_reported"),
    [
        ("flux module load {}", True),
        ("flux exec -r1 flux module load {}", True),
        ("flux alloc -n1 flux module load {}", True),
        ("flux module load {} && flux module remove idle", False),
        ("flux module load --name=sched-fifo {}", False),
    ],
)
def test_a_module_that_stays_loaded_is_reported(module, tmp_path, script, is_reported):
    with recorded() as found, pytest_flux.start(2, broker="embedded", rundir=tmp_path / "run") as flux:
        flux.run(script.format(module), check=True)
    assert codes(found) == ({"module-left-loaded"} if is_reported else set())
    assert not list(tmp_path.glob("run/pytest-flux-findings*"))


@pytest.mark.slow
@pytest.mark.since("0.84", "modules in Python")
@pytest.mark.parametrize("is_removed", [False, True])
def test_a_module_that_stays_loaded_fails_pedantic_mode(engine, module, is_removed):
    failure = pytest.raises(pytest_flux.InstanceError, match="rank 0 with exit code 1")
    with nullcontext() if is_removed else failure, pytest_flux.start(broker=engine, pedantic=True) as flux:
        flux.run(f"flux module load {module}" + " && flux module remove idle" * is_removed, check=True)


@pytest.mark.slow
@pytest.mark.since("0.84", "schedulers in Python")
@pytest.mark.parametrize("pedantic", [False, True])
def test_a_scheduler_may_stay_loaded(engine, module, pedantic):
    module.write_text(SCHEDULER)
    with recorded() as found, pytest_flux.start(broker=engine, scheduler="simple", pedantic=pedantic) as flux:
        flux.run(f"flux module remove sched-simple && flux module load {module}", check=True)
    assert not found
