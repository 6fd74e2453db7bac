"""Instances that several tests use: as new for each of them, and the culprit named."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.util import find_spec

import pytest
from _pytest.mark import ParameterSet

from tests.plugin.conftest import Run

LEAKS = """
import pytest

def test_first(flux_instance):
    open("uri", "w").write(flux_instance.uri)

def test_culprit(flux_instance):
    flux = flux_instance
    LEAK

def test_next(flux_instance):
    flux = flux_instance
    assert (flux.uri == open("uri").read()) is SAME
    assert flux.client.jobs.list() == []
    assert "left" not in flux.kvs.ls()
    assert flux.rpc("job-manager.queue-status", {})["start"] is True
    assert flux.resources["drain"] == {}
    assert [b.is_running for b in flux.brokers] == [True, True]
    assert flux.rpc("rexec.list", {}, rank=1)["procs"] == []
    assert flux.getattr("log-stderr-level") == "6"
    assert flux.rpc("config.get") == {}
"""

BACKGROUND = (
    "flux.rpc('rexec.exec', {'cmd': {'cmdline': ['/bin/sleep', '100'], 'cwd': '/', 'env': {}, 'opts': {},"
    " 'channels': []}, 'flags': 0, 'background': True}, rank=1)"
)


LEFT = (
    ("flux.submit(['sleep', '100'])", "job ƒ*still active", True),
    ("flux.submit(['sleep', '100']).wait_event('start')", "job ƒ*still active", True),
    ("flux.kvs.put('left.here', '1')", "KVS key left", True),
    ("flux.kvs.create_namespace('mine')", "KVS namespace mine", True),
    ("flux.rpc('job-manager.queue-start', {'start': False, 'all': True})", "queue default stopped", True),
    ("flux.rpc('resource.drain', {'targets': '1', 'reason': 'why'})", "drain of rank 1 (why)", True),
    ("flux.run('flux cron interval 1h true')", "cron task 1 (true)", True),
    ("flux.client.setattr('log-stderr-level', '3')", "attribute log-stderr-level=3 (was 6)", True),
    ("flux.rpc('config.load', {'a': 1})", "configuration", True),
    (BACKGROUND, "process *sleep (pid *) on rank 1", True),
    ("flux.brokers[1].kill(); flux.brokers[1].wait()", "broker 1 exited with code 137", False),
    ("flux.brokers[1].kill()", "broker 1 exited with code 137", False),
    ("flux.brokers[1].stop()", "broker 1, which was stopped (SIGSTOP)", True),
)


def leaks() -> Iterator[ParameterSet]:
    """Each leak with ``--flux-strict``, which adds an error to the report. Most of those without it are slow."""
    for number, case in enumerate(LEFT):
        yield pytest.param(*case, True)
        yield pytest.param(*case, False, marks=[pytest.mark.slow] if number % 4 else [])


@pytest.mark.slow
@pytest.mark.parametrize(("leak", "told", "same", "strict"), list(leaks()))
def test_leaked_state_is_restored_and_reported(run: Run, leak: str, told: str, same: bool, strict: bool) -> None:
    source = LEAKS.replace("LEAK", leak).replace("SAME", str(same))
    arguments = ["--flux-size=2", "--flux-scope=module", *(["--flux-strict"] if strict else [])]
    result = run(source, *arguments)
    result.assert_outcomes(passed=3, errors=int(strict))
    told = told.replace("[", "[[]")
    result.stdout.fnmatch_lines([f"test_it.py::test_culprit: flux_instance: {told}"])
    assert "test_next:" not in result.stdout.str()
    if strict:
        result.stdout.fnmatch_lines(["_* teardown *test_culprit*", f"flux: leaked state: flux_instance: {told}*"])


def test_jobs_that_end_while_they_are_cancelled(run: Run) -> None:
    result = run(
        """
        def test(flux_instance):
            flux_instance.run("flux submit --cc=1-50 sleep 0.1", check=True)
            # On a busy machine, all of those may have finished by now.
            flux_instance.submit(["true"], urgency=0)
        """,
        "--flux-cores=2",
        "--flux-scope=module",
    )
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["test_it.py::test: flux_instance: job ƒ*, which is still active"])
    assert "job is inactive" not in result.stdout.str()


@pytest.mark.slow
def test_last_test_of_a_module_is_a_culprit_too(run: Run) -> None:
    result = run(
        "def test(flux_instance): flux_instance.kvs.put('left', '1')\n", "--flux-scope=module", "--flux-strict"
    )
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["flux: leaked state: flux_instance: KVS key left", "ERROR test_it.py::test*"])


@pytest.mark.slow
def test_report_of_a_leak_does_not_show_the_stop_of_the_instance(run: Run) -> None:
    """The log in a leak report omits the shutdown, even if the instance has exited before the report is built."""
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module", autouse=True)
        def ended():
            instances = []
            yield instances
            instances[0].lifecycle.finish_stop()
            print("signals in the log:", instances[0].log.count("signal 15"))

        def test(flux_instance, ended):
            ended.append(flux_instance)
            flux_instance.run("flux logger --severity=info of the test", check=True)
            flux_instance.kvs.put("left", "1")
        """,
        "--flux-scope=module",
        "--flux-strict",
    )
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(
        ["signals in the log: 1", "(normal boot)", "*: of the test", "*= flux: state leaked*"]
    )
    assert "signal 15" not in result.stdout.str()
    assert "run->cleanup" not in result.stdout.str()


@pytest.mark.slow
def test_what_fixtures_clean_up_is_not_a_leak(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture
        def key(flux_instance):
            flux_instance.kvs.put("key", "1")
            yield
            flux_instance.kvs.unlink("key")

        def test_one(key): pass
        def test_two(key): pass
        """,
        "--flux-scope=session",
        "--flux-strict",
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_jobs_of_fixtures_stay(run: Run) -> None:
    """Between tests, the finished job of a module-scoped fixture is kept, while the jobs of the tests are purged."""
    source = """
        import pytest

        @pytest.fixture(scope="module", autouse=True)
        def first(flux_instance):
            job = flux_instance.submit(["true"])
            job.result()
            return job.id

        @pytest.mark.parametrize("number", range(3))
        def test_jobs(flux_instance, first, number):
            assert [job["id"] for job in flux_instance.client.jobs.list()] == [first]
            flux_instance.submit(["true"]).result()
        """
    run(source, "--flux-scope=module").assert_outcomes(passed=3)


@pytest.mark.slow
def test_jobs_that_have_ended_are_no_leak_but_gone(run: Run) -> None:
    result = run(
        """
        def test_one(flux_instance):
            assert flux_instance.submit(["true"]).result().success

        def test_two(flux_instance):
            assert flux_instance.client.jobs.list() == []
        """,
        "--flux-scope=session",
        "--flux-strict",
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
@pytest.mark.parametrize(("scope", "count"), [("function", 4), ("class", 3), ("module", 2), ("session", 1)])
def test_scopes(run: Run, pytester: pytest.Pytester, scope: str, count: int) -> None:
    pytester.makepyfile(test_other="def test_four(flux_instance): open('uris', 'a').write(flux_instance.uri + '\\n')")
    source = """
        class TestOne:
            def test_one(self, flux_instance): open('uris', 'a').write(flux_instance.uri + '\\n')
            def test_two(self, flux_instance): open('uris', 'a').write(flux_instance.uri + '\\n')
        def test_three(flux_instance): open('uris', 'a').write(flux_instance.uri + '\\n')
    """
    run(source, f"--flux-scope={scope}").assert_outcomes(passed=4)
    assert len(set((pytester.path / "uris").read_text().split())) == count


SHAPES = """
import pytest

def note(flux):
    open("uris", "a").write(flux.uri + "\\n")
    assert flux.client.jobs.list() == []
    assert int(flux.getattr("size")) == flux.size
    flux.submit(["true"]).result()

@pytest.mark.parametrize("number", range(4))
def test_plain(flux_instance, number):
    assert flux_instance.size == 1
    note(flux_instance)

@pytest.mark.flux(size=2)
def test_marked(flux_instance):
    assert flux_instance.size == 2
    note(flux_instance)

def test_between(flux_instance): note(flux_instance)

@pytest.mark.flux(size=[1, 2])
def test_list(flux_instance): note(flux_instance)

@pytest.mark.parametrize("flux_instance", [2, {"attrs": {"tbon.topo": "kary:1"}}], indirect=True)
def test_parameters(flux_instance): note(flux_instance)

@pytest.mark.flux(size=2, timeout=9)
def test_time_limit(flux_instance):
    assert flux_instance.settings.timeout == 9
    note(flux_instance)
"""


def uris(pytester: pytest.Pytester) -> list[str]:
    return (pytester.path / "uris").read_text().split()


@pytest.mark.slow
@pytest.mark.parametrize(
    "scope", ["class", "session", *(pytest.param(scope, marks=pytest.mark.slow) for scope in ("module", "package"))]
)
def test_one_warm_instance_for_each_shape(run: Run, pytester: pytest.Pytester, scope: str) -> None:
    run(SHAPES, f"--flux-scope={scope}").assert_outcomes(passed=11)
    seen = uris(pytester)
    # Functions outside of classes belong to the module also with scope `class`.
    assert (len(seen), len(set(seen))) == (11, 3)


@pytest.mark.slow
@pytest.mark.skipif(find_spec("pytest_randomly") is None, reason="pytest-randomly is not installed")
def test_in_any_order(run: Run, pytester: pytest.Pytester) -> None:
    run(SHAPES, "--flux-scope=session", "-p", "pytest_randomly").assert_outcomes(passed=11)
    assert len(set(uris(pytester))) == 3


@pytest.mark.slow
def test_least_recently_used_ones_end(run: Run, pytester: pytest.Pytester) -> None:
    result = run(
        """
        import os, pytest

        def alive(uri): return os.path.exists(uri.removeprefix("local://"))

        @pytest.fixture(autouse=True)
        def note(flux_instance):
            yield
            open("uris", "a").write(flux_instance.uri + "\\n")

        def seen(): return open("uris").read().split()

        def test_one(flux_instance): pass

        @pytest.mark.flux(size=2)
        def test_two(flux_instance): assert alive(seen()[0])

        def test_one_again(flux_instance): assert flux_instance.uri == seen()[0]

        @pytest.mark.flux(size=3)
        def test_three(flux_instance): pass

        def test_last(flux_instance):
            assert flux_instance.uri == seen()[0]
        """,
        "--flux-scope=session",
        "--flux-max-instances=2",
    )
    result.assert_outcomes(passed=5)
    assert len(set(uris(pytester))) == 3


@pytest.mark.slow
def test_a_test_marked_fresh_gets_a_private_instance(run: Run, pytester: pytest.Pytester) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(autouse=True)
        def note(flux_instance):
            open("uris", "a").write(flux_instance.uri + "\\n")

        def test_before(flux_instance): flux_instance.kvs.put("a", "1")

        @pytest.mark.flux(size=2, fresh=True)
        def test_kill(flux_instance):
            flux_instance.brokers[1].kill()
            flux_instance.brokers[1].wait()

        @pytest.mark.flux(size=2)
        def test_other(flux_instance): assert flux_instance.brokers[1].is_running

        @pytest.mark.flux(size=2, fresh=True)
        def test_fresh(flux_instance): pass

        def test_after(flux_instance): pass
        """,
        "--flux-scope=session",
        "--flux-strict",
    )
    # The test passes; its teardown finds the key.
    result.assert_outcomes(passed=5, errors=1)
    before, kill, other, fresh, after = uris(pytester)
    assert before == after
    assert len({kill, other, fresh, before}) == 4
    result.stdout.fnmatch_lines(["*KVS key a"])


@pytest.mark.slow
def test_errors_and_skips_are_not_those_of_another_shape(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.flux(attrs={"broker.rc1_path": "exit 7"})
        def test_fails(flux_instance): pass

        @pytest.mark.flux(broker="system")
        def test_skipped(flux_instance): pass

        def test_passes(flux_instance): pass
        """,
        "--flux-scope=session",
    )
    outcomes = result.parseoutcomes()
    assert outcomes["errors"] == 1
    assert outcomes["passed"] + outcomes.get("skipped", 0) == 2


@pytest.mark.slow
def test_a_set_up_that_is_interrupted_is_tried_again(run: Run, pytester: pytest.Pytester) -> None:
    # As pytest-timeout does, whose signal may come at any moment.
    pytester.makeconftest(
        """
        import pytest

        def pytest_flux_instance_started(nodeid, seen=[]):
            seen.append(nodeid)
            if len(seen) == 1:
                pytest.fail("Timeout")
        """
    )
    source = """
        def test_slow(flux_instance): pass
        def test_next(flux_instance): assert flux_instance.is_running
        """
    run(source, "--flux-scope=session").assert_outcomes(passed=1, errors=1)


@pytest.mark.slow
def test_fixtures_that_depend_on_it_follow(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="session")
        def uri(flux_instance):
            return flux_instance.uri

        def test_one(uri, flux_instance): assert uri == flux_instance.uri

        @pytest.mark.flux(size=2)
        def test_two(uri, flux_instance): assert uri == flux_instance.uri and flux_instance.size == 2

        def test_three(uri, flux_instance): assert uri == flux_instance.uri and flux_instance.size == 1
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=3)


@pytest.mark.slow
def test_keys_of_a_restored_instance_stay(run: Run) -> None:
    """A KVS key that existed before the baseline was taken is neither reported as leaked nor removed."""
    result = run(
        """
        import pytest, pytest_flux
        from pytest_flux.plugin.instances.sharing.baseline import Baseline

        def test(flux_instance_factory):
            flux = flux_instance_factory()
            flux.kvs.put("mine", "1")
            baseline = Baseline(flux)
            flux.kvs.put("left", "1")
            assert baseline.check().leaks == ["KVS key left"]
            assert flux.kvs.get("mine") == b"1"
        """
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_what_a_wide_fixture_has_prepared_is_there_for_all_its_tests(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module")
        def loaded(flux_instance):
            flux_instance.kvs.put("base", "1")
            flux_instance.submit(["sleep", "1000"]).wait_event("start")
            return flux_instance

        def check(flux):
            assert flux.kvs.get("base") == b"1" and not flux.kvs.exists("other")
            assert [job["name"] for job in flux.client.jobs.list()] == ["sleep"]

        def test_first(loaded):
            check(loaded)
            loaded.kvs.put("other", "1")
            loaded.submit("true").result()

        def test_second(loaded):
            check(loaded)

        @pytest.mark.flux(size=2)
        def test_other_shape(loaded):
            check(loaded)

        def test_without_it(flux_instance):
            assert not flux_instance.kvs.exists("base") and flux_instance.client.jobs.list() == []
        """,
        "--flux-scope=session",
        "--flux-cores=2",
    )
    result.assert_outcomes(passed=4)
    result.stdout.fnmatch_lines(["test_it.py::test_first: flux_instance: KVS key other"])


@pytest.mark.slow
def test_the_state_of_a_failed_wide_fixture_is_removed(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module")
        def loaded(flux_instance):
            flux_instance.kvs.put("base", "1")
            assert False

        def test_first(loaded): pass
        def test_second(loaded): pass
        def test_without_it(flux_instance): assert not flux_instance.kvs.exists("base")
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=1, errors=2)


@pytest.mark.slow
def test_each_parameter_of_a_wide_fixture_begins_anew(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module", params=["one", "two"])
        def name(request, flux_instance):
            flux_instance.kvs.put(request.param, "1")
            return request.param

        def test_culprit(name, flux_instance):
            assert {"one", "two", "left"} & flux_instance.kvs.ls().keys() == {name}
            flux_instance.kvs.put("left", "1")

        def test_next(name, flux_instance):
            assert {"one", "two", "left"} & flux_instance.kvs.ls().keys() == {name}
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=4)
    told = [line for line in result.outlines if ": flux_instance: " in line]
    assert told == [f"test_it.py::test_culprit[{name}]: flux_instance: KVS key left" for name in ("one", "two")]


@pytest.mark.slow
def test_wide_fixtures_with_parameters_end_in_any_order(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        test_later="""
        def test_none(flux_instance):
            assert not flux_instance.kvs.exists("last") and flux_instance.client.jobs.list() == []
        """
    )
    result = run(
        """
        import pytest

        def prepare(flux, name, value):
            flux.kvs.put(f"{name}-{value}", "1")
            flux.kvs.put("last", value)
            flux.submit(["sleep", "1000"], name=f"{name}-{value}").wait_event("start")
            return f"{name}-{value}"

        @pytest.fixture(scope="module", params=["a", "b"])
        def outer(request, flux_instance):
            return prepare(flux_instance, "outer", request.param)

        @pytest.fixture(scope="module", params=["1", "2"])
        def inner(request, flux_instance):
            return prepare(flux_instance, "inner", request.param)

        @pytest.mark.parametrize("time", [1, 2])
        def test_both(outer, inner, flux_instance, time):
            flux, expected = flux_instance, {outer, inner}
            assert {name for name in flux.kvs.ls() if "er-" in name} == expected
            assert {job["name"] for job in flux.client.jobs.list()} == expected
            assert flux.kvs.get_text("last") in (outer[-1], inner[-1])
        """,
        "--flux-scope=session",
        "--flux-strict",
        "--flux-cores=2",
    )
    result.assert_outcomes(passed=9)


@pytest.mark.slow
def test_a_fixture_that_overrides_the_instance_can_prepare_it(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module")
        def flux_instance(flux_instance):
            flux_instance.kvs.put("base", "1")
            return flux_instance

        @pytest.mark.parametrize("number", range(2))
        def test(flux_instance, number): assert flux_instance.kvs.get("base") == b"1"
        """,
        "--flux-scope=session",
        "--flux-strict",
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_a_fixture_that_is_asked_for_late_has_the_shape_of_its_test(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.flux(size=2)
        def test_two(request):
            assert request.getfixturevalue("flux_instance").size == 2

        def test_one(request):
            assert request.getfixturevalue("flux_instance").size == 1
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=2)


@pytest.mark.slow
def test_an_instance_from_getfixturevalue_is_restored_and_reported(run: Run) -> None:
    result = run(
        """
        import pytest

        def test_first(flux_instance): pass

        def test_culprit(request):
            flux = request.getfixturevalue("flux_instance")
            flux.kvs.put("left", "1")
            assert flux.submit("echo why; exit 3").result().success

        def test_without_it(request): assert False

        def test_next(flux_instance):
            assert not flux_instance.kvs.exists("left")
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=2, failed=2)
    result.stdout.fnmatch_lines(["*flux: job ƒ* (flux_instance)*", "why", "*test_without_it*"])
    result.stdout.fnmatch_lines(["test_it.py::test_culprit: flux_instance: KVS key left"])
    assert "flux: log" not in result.stdout.str().partition("test_without_it")[2]


@pytest.mark.slow
def test_other_fixtures_that_use_request_change_nothing(run: Run) -> None:
    result = run(
        """
        import pytest

        made = []

        @pytest.fixture(scope="session")
        def loaded(flux_instance):
            made.append(flux_instance)
            return flux_instance

        @pytest.fixture(autouse=True)
        def named(request):
            return request.node.name

        @pytest.fixture
        def late(request):
            return request.getfixturevalue("flux_instance")

        @pytest.mark.flux(size=2)
        def test_first(loaded): pass

        def test_unrelated(tmp_path, capsys): pass

        @pytest.mark.flux(size=2)
        def test_last(loaded):
            assert len(made) == 1

        def test_late(late):
            assert late.size == 1
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=4)


@pytest.mark.slow
def test_an_interrupted_connection_is_no_leak(run: Run) -> None:
    result = run(
        """
        import pytest

        pids = set()

        @pytest.mark.parametrize("time", [1, 2])
        def test(flux_instance, time):
            pids.add(flux_instance.brokers[0].pid)
            assert len(pids) == 1
            flux_instance.kvs.put("key", "1")
            # As after an exception of a signal handler.
            flux_instance.client.interrupted = True
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=2)
    result.stdout.fnmatch_lines(
        ["test_it.py::test[[]1]: flux_instance: KVS key key", "*test[[]2]*"], consecutive=True
    )


@pytest.mark.slow
def test_restart_that_fails_is_tried_again(run: Run) -> None:
    result = run(
        """
        import pathlib, pytest

        trap = pathlib.Path("trap").absolute()
        pytestmark = pytest.mark.flux(attrs={"broker.rc1_path": f"! rm {trap}"})

        def test_culprit(flux_instance):
            trap.touch()
            flux_instance.brokers[0].kill()

        def test_victim(flux_instance): pass

        def test_next(flux_instance):
            assert flux_instance.getattr("size") == "1"
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=2, errors=1)


@pytest.mark.slow
def test_what_a_fixture_has_prepared_comes_back_with_a_new_instance(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module")
        def loaded(flux_instance):
            flux_instance.kvs.put("base", "1")
            yield flux_instance
            flux_instance.kvs.unlink("base")

        @pytest.fixture(scope="module")
        def cluster(flux_instance_factory):
            flux = flux_instance_factory(size=2)
            flux.kvs.put("base", "2")
            return flux

        def test_culprit(loaded, cluster):
            loaded.brokers[0].kill()
            cluster.brokers[1].kill()

        def test_next(loaded, cluster):
            assert [flux.kvs.get("base") for flux in (loaded, cluster)] == [b"1", b"2"]

        def test_last(loaded):
            assert loaded.kvs.get("base") == b"1"
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=3)


@pytest.mark.slow
def test_a_broker_that_is_killed_by_a_test_that_does_not_use_it(run: Run) -> None:
    result = run(
        """
        import os, pytest, time

        @pytest.mark.flux(size=2)
        def test_warm(flux_instance):
            global warm
            warm = flux_instance

        def test_first(flux_instance):
            global held
            held = flux_instance

        def test_culprit():
            for flux in (warm, held):
                os.kill(flux.brokers[0].pid, 9)
                while 0 not in flux.lifecycle.run.dead_brokers():
                    time.sleep(0.001)

        def test_next(flux_instance):
            assert flux_instance.getattr("size") == "1"

        @pytest.mark.flux(size=2)
        def test_last(flux_instance):
            assert flux_instance.getattr("size") == "2"
        """,
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=5)
    told = "test_it.py::test_culprit: flux_instance: broker 0 exited with code 137"
    assert f"{told} (2 times)" in result.outlines


@pytest.mark.slow
def test_what_fixtures_have_prepared_is_put_back(run: Run) -> None:
    result = run(
        """
        import pytest
        from pytest_flux.client.kvs import Kvs

        @pytest.fixture(scope="module")
        def mine(flux_instance):
            flux_instance.kvs.create_namespace("mine")
            kvs = Kvs(flux_instance.client, "mine")
            kvs.put("a", "1")
            return kvs

        @pytest.fixture(scope="module")
        def service(flux_instance):
            return flux_instance.submit(["sleep", "1000"])

        @pytest.fixture(scope="module")
        def short(flux_instance):
            return flux_instance.submit(["true"])

        def test_changes(mine): mine.put("a", "2")
        def test_removes(mine, flux_instance):
            assert mine.get("a") == b"1"
            flux_instance.kvs.remove_namespace("mine")
        def test_ends(mine, short):
            assert mine.get("a") == b"1" and short.result().success
        def test_cancels(service, short):
            assert short.result().success
            service.cancel()
            service.result()
        def test_last(service): assert service.info()["state"] != 64
        """,
        "--flux-scope=module",
    )
    result.assert_outcomes(passed=5)
    result.stdout.fnmatch_lines(
        [
            "test_it.py::test_changes: flux_instance: KVS key a of namespace mine changed",
            "test_it.py::test_removes: flux_instance: KVS namespace mine removed",
            "test_it.py::test_cancels: flux_instance: job ƒ* canceled",
        ]
    )
    assert "test_ends:" not in result.stdout.str()


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["module", "session"])
def test_what_a_wide_fixture_leaves_is_the_fault_of_no_test(run: Run, scope: str) -> None:
    result = run(
        """
        import pytest

        class TestPrepared:
            @pytest.fixture(scope="class", autouse=True)
            def loaded(self, flux_instance):
                flux_instance.kvs.put("base", "1")

            def test_first(self): pass
            def test_culprit(self, flux_instance): flux_instance.kvs.put("other", "1")

        def test_next(flux_instance):
            assert not flux_instance.kvs.exists("base") and not flux_instance.kvs.exists("other")

        @pytest.fixture(scope="module")
        def last(flux_instance):
            flux_instance.submit(["sleep", "1000"])

        def test_last(last): pass
        """,
        f"--flux-scope={scope}",
    )
    result.assert_outcomes(passed=4)
    told = [line for line in result.outlines if ": flux_instance: " in line]
    assert told == ["test_it.py::TestPrepared::test_culprit: flux_instance: KVS key other"]
