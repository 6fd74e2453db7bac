"""Modules that flux-core lacks with a personality, and modules that it expects to be removed."""

from contextlib import nullcontext

import pytest

import pytest_flux
from pytest_flux.protocol import changes
from tests.findings.support import recorded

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


def test_a_test_may_load_what_its_personality_lacks():
    with recorded() as found, pytest_flux.start(broker="embedded", personality="kvs") as flux:
        flux.run("flux kvs put a=1 && flux module load cron && flux cron list", check=True)
    assert not found


@pytest.mark.slow
def test_reports_work_without_the_missing_services(pytester, run_pytest):
    pytester.makepyfile("""
        import pytest

        @pytest.mark.flux(personality=["kvs", "minimal"], size=2)
        @pytest.mark.parametrize("passes", [True, False])
        def test(flux_instance, passes):
            assert passes
        """)
    result = run_pytest("--flux-broker=embedded", "--flux-scope=module", "--flux-report=page.html", "--flux-dump=all")
    result.assert_outcomes(passed=2, failed=2)
    result.stdout.no_fnmatch_line("*internal-error*")


@pytest.fixture
def module(flux_python, tmp_path):
    (tmp_path / "idle.py").write_text(IDLE)
    return tmp_path / "idle.py"


@pytest.mark.slow
@pytest.mark.since(changes.PYTHON_MODULES)
@pytest.mark.parametrize("is_removed", [False, True])
def test_a_module_that_stays_loaded_fails_its_broker(engine, module, is_removed):
    failure = pytest.raises(pytest_flux.InstanceError, match=r"(?s)rank 0 with exit code 1.*idle")
    with nullcontext() if is_removed else failure, pytest_flux.start(broker=engine) as flux:
        flux.run(f"flux module load {module}" + " && flux module remove idle" * is_removed, check=True)


@pytest.mark.slow
@pytest.mark.since(changes.PYTHON_MODULES)
def test_a_scheduler_may_stay_loaded(engine, module):
    module.write_text(SCHEDULER)
    with recorded() as found, pytest_flux.start(broker=engine, scheduler="simple") as flux:
        flux.run(f"flux module remove sched-simple && flux module load {module}", check=True)
    assert not found


@pytest.mark.slow
def test_a_module_that_rc3_knows_may_stay_loaded(module):
    with pytest_flux.start(broker="embedded") as flux:
        flux.run(f"flux module load --name=sched-fifo {module}", check=True)


@pytest.mark.slow
def test_a_module_that_stays_loaded_fails_its_job(module):
    with pytest_flux.start(broker="embedded") as flux:
        done = flux.run(f"flux alloc -n1 flux module load {module}")
    assert done.returncode == 1
    assert "run `flux module remove idle` first" in done.stderr
