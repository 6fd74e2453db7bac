"""Plain commands reach the instance that the test has started or restarted last."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.embedded.pedantic.host_names import is_fake
from pytest_flux.faults import bad_day
from tests.findings.support import avoids, produces

HEAD = """
import os, subprocess, pytest, pytest_flux

def size():
    done = subprocess.run("flux getattr size", shell=True, capture_output=True, text=True)
    return int(done.stdout) if done.returncode == 0 else None

def submit():
    subprocess.run(["flux", "submit", "--wait", "false"])
"""


def size():
    done = subprocess.run("flux getattr size", shell=True, capture_output=True, text=True)
    return int(done.stdout) if done.returncode == 0 else None


@pytest.fixture(params=["factory", "start"])
def start(request, flux_instance_factory, engine):
    function = flux_instance_factory if request.param == "factory" else pytest_flux.start
    started = []
    yield lambda size: started.append(function(size, broker=engine)) or started[-1]
    for instance in started:
        instance.kill()


def test_blocks_return_to_the_newest_instance_that_is_still_entered(flux_instance, start):
    with start(2):
        with start(3):
            assert size() == 3
        assert size() == 2
    assert size() == 1
    with start(2):
        start(3)
    assert size() == 3


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_commands_fail_after_a_stop(flux_instance, start, end):
    other = start(2)
    getattr(other, end)()
    assert size() is None
    other.start()
    assert size() == 2


def test_commands_fail_after_the_only_block(start):
    with start(2):
        pass
    assert "the-instance-has-stopped" in os.environ["FLUX_URI"]
    assert size() is None


def test_an_explicit_block_wins(flux_instance):
    with flux_instance.environ():
        other = flux_instance(size=2)
        assert (size(), other.run("flux getattr size").stdout) == (1, "2\n")
    assert size() == 1


def test_other_threads_do_not_move_the_test(flux_instance):
    with ThreadPoolExecutor() as pool:
        assert pool.submit(flux_instance, size=2).result().size == 2
        other = pool.submit(pytest_flux.start, size=3).result()
    assert size() == 1
    other.stop()


def test_the_end_of_a_block_spares_the_tests_path(flux_instance, monkeypatch):
    with flux_instance(size=2):
        monkeypatch.setenv("PATH", "/own", prepend=os.pathsep)
    assert "/own" in os.get_exec_path()


@mock.patch.dict(os.environ, FLUX_URI="local:///patched", PATH="/patched:/usr/bin:/bin")
def test_a_patch_that_ends_first_is_not_brought_back():
    """The check for leaks compares the environment after the teardown."""
    with pytest_flux.start(size=2, broker="embedded"):
        assert size() == 2


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_fixtures(run, scope):
    source = f"""{HEAD}
@pytest.fixture
def cluster(flux_instance):
    assert size() == 1
    yield flux_instance(size=3)
    assert size() == 3
    with flux_instance(size=4):
        assert size() == 4
    assert size() == 3

@pytest.fixture
def block(flux_instance):
    with pytest_flux.start(size=2, broker="embedded"):
        yield
        assert size() == 2
    assert size() == 1

@pytest.fixture
def stopped(flux_instance_factory):
    flux_instance_factory(2).stop()

@pytest.fixture(scope="module")
def wide():
    with pytest_flux.start(size=2, broker="embedded"):
        yield

@pytest.fixture
def unchanged():
    before = dict(os.environ, PYTEST_CURRENT_TEST="")
    yield
    assert dict(os.environ, PYTEST_CURRENT_TEST="") == before

def test_call(cluster): assert size() == 3
def test_named(flux_instance, cluster): assert size() == 1
def test_block(block): assert size() == 2
def test_stopped(cluster, stopped): assert size() == 3
def test_only_stopped(stopped): assert "FLUX_URI" not in os.environ
def test_wide(wide): assert size() is None

def test_patch(unchanged, monkeypatch, flux_instance_factory):
    flux_instance_factory()
    with flux_instance_factory(2):
        monkeypatch.setenv("PATH", "/own", prepend=":")
        monkeypatch.delenv("FLUX_URI")
"""
    run(source, f"--flux-scope={scope}").assert_outcomes(passed=7)


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "inside", "after"), [("no", None, None), ("session", 2, 1)])
def test_other_modes(run, mode, inside, after):
    source = f"""{HEAD}
def test_it():
    with pytest_flux.start(size=2, broker="embedded"):
        assert size() == {inside}
    assert size() == {after}
"""
    run(source, f"--flux-environ={mode}").assert_outcomes(passed=1)


@pytest.mark.slow
def test_commands_fail_after_the_stop_of_an_attached_instance(run):
    source = f"""{HEAD}
def test_it(flux_instance):
    flux_instance.stop()
    assert size() is None
    flux_instance.start()
    assert size() == 2
"""
    with pytest_flux.start(size=2, broker="embedded") as attached:
        run(source, f"--flux-uri={attached.uri}").assert_outcomes(passed=1)


# -- the jobs of the instance that the test has left

WRONG = {
    "call": "flux_instance(size=2); submit(); assert all(job.status == 'COMPLETED' for job in flux_instance.jobs)",
    "wait": "other = flux_instance(size=2); submit(); other.size; flux_instance.wait_all()",
    "after": "with flux_instance(size=2): submit()\n    assert not flux_instance.jobs",
    "start": "with pytest_flux.start(): submit(); assert not flux_instance.owner.jobs",
    "command": "with flux_instance(size=2): submit(); assert 'F' not in flux_instance.run('flux jobs -an').stdout",
}
RIGHT = {
    "both": "other = flux_instance(size=2); submit(); assert other.jobs and not flux_instance.jobs",
    "before": "assert not flux_instance.jobs; flux_instance(size=2); submit()",
    "explicit": "other = flux_instance(size=2); other.run('flux run true'); assert not flux_instance.jobs",
    "idle": "with flux_instance(size=2): assert not flux_instance.jobs",
    "state": (
        "with flux_instance(statedir=tmp_path): submit()\n"
        "    assert flux_instance(statedir=tmp_path).jobs and not flux_instance.jobs"
    ),
}


@pytest.mark.slow
@produces("unread-jobs")
@avoids("unread-jobs")
def test_an_assertion_on_the_instance_that_was_left_is_not_vacuous(run):
    tests = [f"def test_{name}(flux_instance, tmp_path):\n    {body}\n" for name, body in (WRONG | RIGHT).items()]
    result = run(HEAD + "".join(tests), "-rf")
    result.assert_outcomes(passed=len(RIGHT), failed=len(WRONG))
    result.stdout.fnmatch_lines([f"FAILED *::test_{name} - *plain commands*" for name in WRONG])


# -- job ids


def test_the_instances_of_a_test_have_different_job_ids(flux_instance_factory, tmp_path):
    def generator(instance):
        return instance.submit(["true"]).id >> 10 & 0x3FFF

    instances = [flux_instance_factory(broker="embedded", statedir=tmp_path / str(number)) for number in range(3)]
    assert list(map(generator, instances)) == [0, 1, 2]
    instances[1].stop()
    instances[1].start()
    assert generator(instances[1]) == 1
    instances[0].stop()
    assert generator(flux_instance_factory(broker="embedded")) == 3


@pytest.mark.slow
def test_reused_instances_get_different_job_ids_when_they_meet(run):
    source = f"""{HEAD}
other = pytest_flux.flux_instance(scope="module")

def generator(instance):
    return instance.submit(["true"]).id >> 10 & 0x3FFF

def test_first(flux_instance): assert generator(flux_instance) == 0
def test_second(other): assert generator(other) == 0
def test_both(flux_instance, other): assert generator(flux_instance) != generator(other)
"""
    run(source, "--flux-scope=module").assert_outcomes(passed=3)


@pytest.mark.slow
def test_a_bad_day_keeps_its_job_ids():
    with bad_day(mock="1s").instance() as flux:
        alone = flux.submit(["true"]).id
    with pytest_flux.start(broker="embedded", clock="manual") as other, bad_day(mock="1s").instance() as flux:
        assert alone == flux.submit(["true"]).id != other.submit(["true"]).id


def test_successive_instances_of_start_repeat_their_job_ids():
    ids = []
    for _ in range(2):
        with pytest_flux.start(broker="embedded", clock="manual") as flux:
            ids.append(flux.submit(["true"]).id)
    assert ids[0] == ids[1]


# -- what ends with an instance


def test_programs_survive_a_crash(start):
    flux = start(1)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as database:
        flux.kill()
        assert database.communicate("alive")[0] == "alive"


@pytest.mark.slow
@pytest.mark.parametrize("function", ["flux_instance_factory", "pytest_flux.start"])
def test_those_programs_end_at_the_teardown(run, function):
    source = f"""{HEAD}
programs = []

def test_crash(flux_instance_factory):
    flux = {function}(broker="embedded")
    programs.append(subprocess.Popen(["sleep", "1000"]))
    flux.kill()
    assert programs[0].poll() is None

def test_later():
    assert programs[0].wait(30) == -15
"""
    run(source).assert_outcomes(passed=2)


def test_a_job_that_starts_after_the_body_may_lack_its_directory(run):
    source = """
        import pytest

        @pytest.fixture
        def work(flux_instance, tmp_path):
            yield tmp_path
            tmp_path.rmdir()
            flux_instance.start_queue()
            flux_instance.wait_all()

        def test_right(flux_instance, work):
            flux_instance.stop_queue()
            flux_instance.submit(["true"], cwd=work)

        def test_wrong(flux_instance, work):
            flux_instance.run(["flux", "run", f"--cwd={work}/missing", "true"])
    """
    result = run(source)
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["FAILED *::test_wrong*"])


def test_a_second_site_in_the_same_rundir_has_its_own_host_names(flux_instance_factory, tmp_path, short_path):
    for prefix in ("alpha", "beta"):
        (tmp_path / "site.toml").write_text(f'[[resource.config]]\nhosts = "{prefix}[1-4]"\ncores = "0-3"\n')
        with flux_instance_factory(
            broker="embedded", cluster=tmp_path / "site.toml", pedantic=True, rundir=short_path
        ):
            assert list(filter(is_fake, ["alpha1", "beta1"])) == [f"{prefix}1"]
