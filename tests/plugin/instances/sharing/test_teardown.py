"""When a teardown returns, nothing that the test started is running, and every path that it named is free.

``tests/combinations`` checks that for jobs, programs and directories. These are the rarer cases, and the exceptions.
"""

import pytest

import pytest_flux
from pytest_flux.protocol import changes

HELPERS = """
        import os, subprocess, sys, pytest, pytest_flux
        from pytest_flux.system.process_table import has_exited

        DAEMON = "sleep 100 </dev/null >/dev/null 2>&1 & echo $!"
        seen = {}
"""


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_daemons_end_with_their_test(run, engine, scope):
    source = """
        def test_start(flux_instance):
            daemon = "Popen(['sleep', '100'], stdin=DEVNULL, stdout=DEVNULL, stderr=DEVNULL, start_new_session=True)"
            script = [sys.executable, "-Sc", f"from subprocess import *; print({daemon}.pid)"]
            seen["job"] = int(flux_instance.submit(script).output().stdout)
            seen["exec"] = int(flux_instance.run(["flux", "exec", *script]).stdout)
            seen["deaf"] = int(flux_instance.run(f"trap '' TERM; {DAEMON}").stdout)
            assert not any(map(has_exited, seen.values()))

        def test_gone():
            assert [name for name, pid in seen.items() if not has_exited(pid)] == []
    """
    run(HELPERS + source, f"--flux-broker={engine}", f"--flux-scope={scope}").assert_outcomes(passed=2)


def test_programs_of_wider_fixtures_and_of_the_interpreter_survive_a_test(run):
    source = """
        from multiprocessing import resource_tracker

        flux = pytest_flux.flux_instance(scope="module")

        def start(name):
            seen[name] = int(subprocess.check_output(DAEMON, shell=True))

        def running():
            return {name for name, pid in seen.items() if not has_exited(pid)}

        @pytest.fixture(scope="class")
        def inside(flux):
            with flux.environ():
                start("class")
                yield

        @pytest.fixture(scope="session")
        def server():
            start("session")

        class TestInside:
            def test_start(self, inside, request):
                request.getfixturevalue("server")
                start("test")
                resource_tracker.ensure_running()
                seen["tracker"] = resource_tracker._resource_tracker._pid

            def test_next(self, inside):
                assert running() == {"class", "session", "tracker"}

        def test_outside():
            assert running() == {"session", "tracker"}
    """
    run(HELPERS + source).assert_outcomes(passed=3)


@pytest.mark.slow
@pytest.mark.since(changes.CLOSED_DESCRIPTORS)
def test_only_idle_instances_stop_in_the_background(run, engine):
    source = """
        from pytest_flux.plugin.instances.sharing.idleness import is_idle

        def test_it(flux_instance):
            assert is_idle(flux_instance.lifecycle)
            job = flux_instance.submit(["true"], urgency=0)
            assert not is_idle(flux_instance.lifecycle)
            flux_instance.run(f"flux job urgency {job.id} 16", check=True)
            job.wait()
            assert is_idle(flux_instance.lifecycle)
            flux_instance.run(["flux", "exec", "env", "-i", "sh", "-c", DAEMON], check=True)
            assert not is_idle(flux_instance.lifecycle)
    """
    run(HELPERS + source, f"--flux-broker={engine}").assert_outcomes(passed=1)


@pytest.mark.slow
def test_the_check_for_idleness_creates_no_job_services(run):
    """The job services stay dormant, because creating them for every instance would slow a short test by 20%."""
    source = """
        from pytest_flux.plugin.instances.sharing.idleness import is_idle

        def test_it(flux_instance):
            assert is_idle(flux_instance.lifecycle)
            flux_instance.lifecycle.close_connection()
            # The broker handles the disconnect before it has finished greeting the next client.
            assert flux_instance.rpc("job-ingest.dormant") == {"dormant": True}
    """
    run(source, "--flux-broker=embedded").assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_dump_that_the_test_requested_is_complete(run, engine):
    source = """
        def test_request(flux_instance):
            flux_instance.submit(["true"]).wait()
            flux_instance.run(["flux", "setattr", "content.dump", os.path.abspath("dump.tar")], check=True)

        def test_read():
            assert os.path.getsize("dump.tar") > 0
    """
    run(HELPERS + source, f"--flux-broker={engine}").assert_outcomes(passed=2)


@pytest.mark.slow
def test_an_instance_with_a_named_path_does_not_stay_warm(run):
    source = """
        @pytest.mark.flux(size=[1, 2], attrs={"statedir": "."})
        def test_it(flux_instance):
            assert all(map(has_exited, seen.values()))
            seen["broker"] = flux_instance.brokers[0].pid
    """
    run(HELPERS + source, "--flux-scope=session").assert_outcomes(passed=2)


@pytest.mark.parametrize("rank", [0, 1, 2])
def test_stop_just_after_a_rank_was_killed(engine, rank):
    with pytest_flux.start(3, broker=engine, personality="minimal", attrs={"tbon.topo": "kary:1"}) as flux:
        flux.kill(rank=rank)
    assert "killed rank" not in flux.log


@pytest.mark.slow
def test_the_survivors_of_a_crashed_broker_are_stopped_in_order(run):
    source = """
        @pytest.mark.flux(size=2, personality="system", attrs={"broker.rc3_path": "touch stopped"})
        def test_crash(flux_instance):
            flux_instance.brokers[1].send_signal("KILL")
            flux_instance.brokers[1].wait()

        def test_stopped():
            assert os.path.exists("stopped")
    """
    run(HELPERS + source).assert_outcomes(passed=2, errors=1)
