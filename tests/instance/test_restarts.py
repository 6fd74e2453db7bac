"""What outlives a stop of an instance, and what does not. ``tests/instance/model.py`` tries random sequences."""

import asyncio
import contextlib
import dataclasses
import errno
import os
import re
import shutil
import signal
import subprocess
from functools import partial
from unittest import mock

import psutil
import pytest

import pytest_flux
from pytest_flux.faults import drain, hold, kill, outage, refuse, stop_queue
from pytest_flux.launcher import detached
from tests.capabilities import require
from tests.parity.instances import eventually

pytestmark = pytest.mark.slow
MANUAL = {"broker": "embedded", "clock": "manual", "attrs": {"clock.start": "1893456000"}}


def restart(flux):
    flux.stop()
    flux.start()


def test_a_stand_in_outlives_a_restart(engine, flux_instance_factory, tmp_path):
    (precious := tmp_path / "precious").touch()
    flux = flux_instance_factory(broker=engine)
    remove = flux.program("rm", stdout=["first", "second", "third"])
    assert flux.run(["rm", precious]).stdout == "first"
    flux.stop()
    assert subprocess.run([remove.path, precious], capture_output=True).stdout == b"second"
    flux.start()
    job = flux.submit(["rm", precious])
    assert (job.output().stdout, remove.calls[-1].job, precious.exists()) == (b"third", job, True)


def test_a_job_without_our_environment_finds_a_stand_in_after_a_restart(flux_instance_factory):
    flux = flux_instance_factory(broker="embedded")
    flux.program("solver", stdout="solved")
    restart(flux)
    assert flux.run("flux run --env=-* solver").stdout == "solved"


def test_a_job_that_starts_with_the_brokers_runs_its_stand_in(flux_instance_factory, tmp_path):
    flux = flux_instance_factory(broker="embedded", statedir=tmp_path, cores=1)
    solver = flux.program("solver")
    flux.submit(["sleep", "600"]).wait("RUN")
    job = flux.submit(["solver"])
    job.wait("SCHED")
    restart(flux)
    flux.start_queue()
    job.check()
    assert [call.job for call in solver.calls] == [job]


def test_a_stand_in_for_a_path_is_in_the_new_sandbox(flux_instance_factory):
    require("bubblewrap")
    flux = flux_instance_factory(broker="embedded", sandbox="/site/bin")
    flux.program("/site/bin/solver", stdout="solved")
    restart(flux)
    assert flux.run("/site/bin/solver; true").stdout == "solved"


def test_a_stand_in_in_the_rundir_is_made_again(flux_instance_factory, monkeypatch):
    monkeypatch.setattr(
        "pytest_flux.instance.programs.program.make_lasting_directory", mock.Mock(side_effect=OSError)
    )
    flux = flux_instance_factory(broker="embedded")
    solver = flux.program("solver", stdout="solved")
    restart(flux)
    assert (flux.run("solver").stdout, solver.path.startswith(flux.rundir)) == ("solved", True)


def test_snapshots_omit_the_directory_of_a_stand_in_but_not_the_variables_that_mention_it(flux_instance_factory):
    flux = flux_instance_factory(broker="embedded")
    solver = flux.program("solver")
    forms = {"A": "/usr/bin/valgrind {}", "B": "/usr/bin/valgrind '{}'", "C": '["{}"]', "D": "-x{}", "SOLVER": "{}"}
    flux.submit(["solver"], env={name: form.format(solver.path) for name, form in forms.items()})
    summary = flux.wait_all().summary(full=True)
    assert re.findall(r"env: (\w+)", summary) == ["A", "B", "C", "D"]
    assert "env: A=/usr/bin/valgrind " in summary


def test_a_planned_fault_keeps_its_remaining_delay(flux_instance_factory):
    flux = flux_instance_factory(**MANUAL)
    flux.faults.add(drain(rank=0, at="1h"))
    flux.clock.advance("40m")
    restart(flux)
    flux.clock.advance("19m")
    assert flux.resources["drain"] == {}
    flux.clock.advance("2m")
    assert (list(flux.resources["drain"]), flux.faults.missed) == (["0"], [])


def test_a_restart_ends_a_fault_that_is_not_saved(flux_instance_factory):
    flux = flux_instance_factory(**MANUAL)
    flux.faults.add(outage(lasts=None))
    restart(flux)
    assert [what.split()[-1] for _, what in flux.faults.history] == ["begins", "ends"]
    flux.run("flux getattr size", check=True)


@pytest.mark.parametrize("select", [lambda job: job, str])
def test_faults_spare_the_job_that_gets_the_id_of_a_lost_one(flux_instance_factory, select):
    flux = flux_instance_factory(**MANUAL)
    old = flux.submit_mock("3h", urgency=0)
    flux.faults.add(kill(job=select(old), at="1h"), hold(job=old, lasts="1m"))
    restart(flux)
    new = flux.submit_mock("3h")
    flux.wait_all()
    assert (new.id, new.status) == (old.id, "COMPLETED")
    assert [text.rpartition(": ")[2] for text in flux.faults.missed] == ["the instance was restarted without its job"]


def test_the_faults_of_a_standalone_instance_end_with_its_stop():
    with pytest_flux.start(**MANUAL) as flux:
        faults = flux.faults
        faults.add(drain(rank=0, at="1h"))
    assert len(faults.missed) == 1
    with flux:
        assert flux.faults.missed == []


def test_saved_faults_of_a_standalone_instance_plan_for_its_present_run():
    with pytest_flux.start(**MANUAL) as flux:
        faults = flux.faults
        for _ in range(2):
            restart(flux)
            faults.add(refuse())
            assert flux.run("flux submit true").returncode
            faults.end()
            assert len(faults.history) == len(flux.faults.history) == 2
        answers = [True]
        faults.always(lambda _: answers[-1])
        answers.append(False)
        with pytest.raises(AssertionError, match="is false"):
            faults.check()


def test_saved_faults_do_not_reach_the_replacement_for_another_test(flux_instance_factory):
    flux = flux_instance_factory(**MANUAL)
    faults = flux.faults
    flux.lifecycle.renew()
    flux.start()
    with pytest.raises(RuntimeError, match="earlier run"):
        faults.add(drain(rank=0))


@pytest.mark.parametrize("is_saved", [False, True])
def test_a_fault_lasts_only_if_its_effect_was_saved(flux_instance_factory, tmp_path, is_saved):
    flux = flux_instance_factory(**MANUAL, statedir=tmp_path if is_saved else None)
    kinds = (partial(drain, rank=0), stop_queue, refuse)
    flux.faults.add(*(kind() for kind in kinds))
    restart(flux)
    assert len(flux.faults.history) == (3 if is_saved else 6)
    flux.faults.add(*(kind(lasts="1m") for kind in kinds))
    flux.clock.advance("2h" if is_saved else "2m")
    job = flux.submit_mock(1)
    flux.clock.advance("1m")
    assert job.status == "COMPLETED"


def test_times_of_new_faults_count_from_their_use_after_the_restart(flux_instance_factory):
    flux = flux_instance_factory(**MANUAL)
    faults = flux.faults
    flux.clock.advance("1h")
    restart(flux)
    flux.clock.advance("1h")
    faults.add(refuse(at="10m"))
    flux.clock.advance("9m")
    assert faults.history == []
    flux.clock.advance("2m")
    assert len(faults.history) == 1


def test_only_the_jobs_of_a_restored_dump_keep_their_handles(flux_instance_factory, tmp_path):
    flux = flux_instance_factory(**MANUAL)
    saved = flux.submit_mock("1h", urgency=0, name="saved")
    saved.wait("SCHED")
    flux.dump(tmp_path / "dump.tar")
    lost = flux.submit_mock("1h", urgency=0)
    attrs = {**flux.settings.attrs, "content.restore": str(tmp_path / "dump.tar")}
    flux.settings = dataclasses.replace(flux.settings, attrs=attrs)
    restart(flux)
    assert (saved.info()["name"], flux.job(saved.id)) == ("saved", saved)
    with pytest.raises(pytest_flux.FluxError, match="restarted without this job") as caught:
        lost.cancel()
    assert (caught.value.errnum, flux.job(lost.id) != lost) == (errno.ENOENT, True)


def test_jobs_of_another_instance_are_rebound(flux_instance_factory, tmp_path):
    with flux_instance_factory(broker="embedded") as first:
        first.run("flux batch -n1 --output=/dev/null --wrap flux run echo inner", check=True)
        (batch,) = first.wait_all()
        (step,) = batch.jobs
        first.dump(tmp_path / "dump.tar")
    recovered = flux_instance_factory(broker="embedded", recovery=tmp_path / "dump.tar")
    assert (first.job(batch), first.job(step)) == (batch, step)
    assert recovered.job(batch) == recovered.job(batch.id) != batch
    assert recovered.job(step).output().stdout == b"inner\n"


def test_the_async_instance_follows_a_restart(flux_instance_factory):
    flux = pytest_flux.AsyncFluxInstance(flux_instance_factory(**MANUAL))

    async def main():
        old = await flux.submit(["true"], urgency=0)
        await flux.call(restart)
        new = await flux.submit(["true"], urgency=0)
        assert (new.id, await new.state != "INACTIVE") == (old.id, True)
        with pytest.raises(pytest_flux.FluxError, match="restarted without this job"):
            await old.state
        flux.close()

    asyncio.run(main())


def responds(uri):
    with contextlib.suppress(OSError), pytest_flux.Flux(uri, timeout=60) as client:
        client.getattr("size")
        return True
    return False


def test_connections_follow_a_restart_of_rank_0(flux_instance_factory):
    flux = flux_instance_factory(2, broker="embedded", personality="system", exit_timeout=600)
    dead = flux.client
    flux.brokers[1].stop()
    flux.brokers[0].kill()
    flux.brokers[0].start()
    # start() does not wait, and a new connection retries for only half a second.
    eventually(lambda: responds(flux.uri), "rank 0 responds again")
    assert (flux.getattr("size"), flux.client is dead) == ("2", False)
    flux.kill()


def test_a_new_run_has_the_present_settings(flux_instance_factory):
    flux = flux_instance_factory(broker="embedded")
    flux.settings = dataclasses.replace(flux.settings, size=2)
    restart(flux)
    assert (flux.size, len(flux.brokers)) == (2, 2)


def test_a_statedir_that_was_removed_is_not_named():
    flux = pytest_flux.FluxInstance(pytest_flux.Settings(broker="embedded"), durable=True)
    with flux:
        assert os.path.isdir(flux.statedir)
    assert flux.statedir is None


def test_a_killed_leaf_does_not_excuse_its_sibling(engine, tmp_path):
    wrapper = tmp_path / "wrapper"
    wrapper.write_text('if [ "$PMI_RANK" = 2 ]; then trap : TERM; "$@"; exit 1; fi\nexec "$@"\n')
    flux = pytest_flux.start(3, broker=engine, personality="minimal", wrap=("sh", str(wrapper)))
    flux.kill(1)
    flux.brokers[1].wait()
    with pytest.raises(pytest_flux.InstanceError, match="ended: rank 2 with exit code 1\n"):
        flux.stop()


@pytest.mark.parametrize("size", [1, 2])
def test_the_stop_of_a_fixture_has_more_time_than_exit_timeout(pytester, size):
    pytester.makepyfile(f"""
        import pytest

        @pytest.mark.flux(size={size}, broker="embedded", exit_timeout=0.05, attrs={{"broker.rc3_path": "sleep 0.5"}})
        def test_it(flux_instance):
            pass
    """)
    pytester.runpytest_subprocess("-p", "no:randomly", "-p", "no:asyncio").assert_outcomes(passed=1)


def test_a_broker_that_fails_during_that_stop_brings_exit_timeout_back(tmp_path):
    (rc3 := tmp_path / "rc3").write_text(
        '[ "$(flux getattr rank)" = 0 ] && exec sleep 600\nkill -9 "$(flux getattr broker.pid)"\n'
    )
    flux = pytest_flux.start(2, broker="embedded", exit_timeout=0.5, attrs={"broker.rc3_path": f"sh {rc3}"})
    with pytest.raises(pytest_flux.InstanceError) as caught:
        flux.lifecycle.stop(is_patient=True)
    assert "killed rank 0" in str(caught.value)


def test_an_explicit_stop_has_only_exit_timeout(flux_instance_factory):
    flux = flux_instance_factory(broker="embedded", exit_timeout=0.05, attrs={"broker.rc3_path": "sleep 600"})
    with pytest.raises(pytest_flux.InstanceError, match="No broker exited in time"):
        flux.stop()


def test_the_error_of_a_stop_names_a_deleted_rundir():
    flux = pytest_flux.start(broker="embedded", exit_timeout=0.05, attrs={"broker.rc3_path": "sleep 600"})
    shutil.rmtree(rundir := flux.rundir)
    with pytest.raises(pytest_flux.InstanceError, match=f"because its run directory {rundir} had been deleted"):
        flux.stop()


def test_a_kill_that_times_out_reports_the_missed_stop(monkeypatch):
    flux = pytest_flux.start(broker="embedded")
    supervisor = psutil.Process(flux.brokers[0].pid).parent()
    frozen = [supervisor.parent(), supervisor]
    settings = flux.settings
    flux.settings = dataclasses.replace(settings, timeout=0.1)
    monkeypatch.setattr(detached, "_KILL_LIMIT", 0.1)
    for process in frozen:
        process.send_signal(signal.SIGSTOP)
    try:
        flux.lifecycle.begin_stop()
        flux.lifecycle.await_stop()
        with pytest.raises(pytest_flux.InstanceError, match="had not stopped"):
            flux.lifecycle.finish_stop()
    finally:
        flux.settings = settings
        for process in frozen[::-1]:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGCONT)
        psutil.wait_procs([supervisor], timeout=60)


def test_a_stand_in_returns_after_a_cleanup_has_removed_its_directory(flux_instance_factory):
    flux = flux_instance_factory(broker="embedded")
    solver = flux.program("solver")
    shutil.rmtree(solver.path.removesuffix("/bin/solver"))
    flux.run("solver", check=True)
    flux.submit(["solver"]).check()
    assert len(solver.calls) == 2


def test_the_last_broker_names_the_way_to_restart(engine, tmp_path):
    with pytest_flux.start(broker=engine, personality="system", statedir=tmp_path) as flux:
        flux.run("flux kvs put --sync answer=42", check=True)
        flux.brokers[0].kill()
        flux.brokers[0].wait()
        with pytest.raises(OSError, match=r"call stop\(\) and then start\(\).*statedir="):
            flux.brokers[0].start()
        flux.stop()
        flux.start()
        assert flux.kvs.get_text("answer") == "42"
