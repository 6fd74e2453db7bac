"""Instances that begin with what others left, and dumps of those whose tests fail."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.launcher.sessions import DEADLINE
from tests.plugin.conftest import Run
from tests.shell import PYTHON

RECORDED = Path(__file__).parents[2] / "conformance" / "data" / "flux-0.88.0" / "dump.tar"

LOOK = """
    jobs = flux_instance.client.rpc("job-list.list", {
        "max_entries": 0, "attrs": ["all"], "since": 0.0, "constraint": {"and": []}}, streaming=True)
    assert len([job for answer in jobs for job in answer["jobs"]]) == 7
    assert flux_instance.client.rpc("resource.status").get()["online"] == ""
"""


def test_by_marker(run: Run) -> None:
    result = run(
        f"""
import pytest

@pytest.mark.flux(recovery={str(RECORDED)!r})
def test(flux_instance):
{LOOK}
"""
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_by_option(run: Run) -> None:
    result = run(f"def test(flux_instance):\n{LOOK}", f"--flux-recovery={RECORDED}")
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_by_fixture(run: Run) -> None:
    result = run(
        f"""
import pytest_flux

left = pytest_flux.flux_instance(recovery={str(RECORDED)!r}, scope="module")

def test(left):
    flux_instance = left
{LOOK}
"""
    )
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_missing_recovery_path_is_an_error(run: Run) -> None:
    result = run("def test(flux_instance): pass", "--flux-recovery=/nonexist")
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*flux-start: /nonexist: No such file or directory*"])


FAILING = """
def test_passes(flux_instance):
    pass

def test_fails(flux_instance):
    job = flux_instance.submit(["sh", "-c", "echo from the job; exit 3"])
    assert job.result().success
"""


def commands(result: pytest.RunResult) -> list[str]:
    """The commands that open dumps again, without the program."""
    return re.findall(r"flux-start\S* (--test-size=1 --recovery=.*)$", result.stdout.str(), re.MULTILINE)


def call(command: str) -> subprocess.CompletedProcess[str]:
    """Do as a report says."""
    start = f"{PYTHON} -m pytest_flux.launcher.flux_start --broker=embedded"
    return subprocess.run(
        ["sh", "-c", f"{start} {command}"],
        cwd=Path(__file__).parents[3],
        env=os.environ,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=DEADLINE,
    )


def look(command: str, key: str) -> str:
    """A key in the dump that a command opens."""
    done = call(command.replace("flux jobs -a", f"flux kvs get {key}"))
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.slow
@pytest.mark.parametrize("which", ["failed", "all"])
def test_the_printed_command_opens_the_instance(run: Run, which: str, pytester: pytest.Pytester) -> None:
    result = run(FAILING, f"--flux-dump={which}")
    result.assert_outcomes(passed=1, failed=1)
    found = commands(result)
    assert len(found) == (1 if which == "failed" else 2)
    assert len(list(pytester.path.glob(".flux-dump/*"))) == len(found)
    done = call(next(line for line in found if "test_fails" in line))
    assert done.returncode == 0, done.stderr
    assert re.search(r" sh +F +1 +1 ", done.stdout)


@pytest.mark.slow
def test_dumps_have_what_came_after_a_subtest(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.parametrize("is_good", [True, False])
        def test(flux_instance, subtests, is_good):
            for number in range(3):
                with subtests.test(number=number):
                    flux_instance.kvs.put("key", str(number))
                    assert is_good or number == 1
        """,
        "--flux-dump=all",
    )
    found = dict.fromkeys(commands(result))
    assert len(found) == 2
    assert {look(command, "key") for command in found} == {"2"}
    listed = result.stdout.str().partition(" flux: dumps ")[2]
    assert listed.count("--recovery=") == 2


@pytest.mark.slow
def test_the_program_is_the_one_of_this_python(run: Run) -> None:
    result = run("def test(flux_instance): assert 0", "--flux-dump=failed")
    [program] = shlex.split(re.findall(r"^(.*flux-start'?) --test-size", result.stdout.str(), re.MULTILINE)[0])
    found = shutil.which(program)
    assert found is not None
    assert Path(found).samefile(Path(sys.executable).parent / "flux-start")


@pytest.mark.slow
def test_dumps_of_several_instances(run: Run, tmp_path: Path) -> None:
    result = run(
        """
        import pytest

        def test(flux_instance_factory):
            for name in ("one", "two"):
                flux_instance_factory().kvs.put("name", name)
            assert 0

        @pytest.mark.parametrize("name", ["x y", "x/y", "$(touch pwned)`'\\"", "n" * 1000])
        def test_names(flux_instance, name):
            flux_instance.kvs.put("name", name[:9])
            assert 0
        """,
        "--flux-dump=failed",
        f"--flux-dump-dir={tmp_path}/a b/c",
    )
    result.assert_outcomes(failed=5)
    found = commands(result)
    assert [look(command, "name") for command in found] == ["one", "two", "x y", "x/y", "$(touch p", "n" * 9]
    assert len(list((tmp_path / "a b/c").iterdir())) == 6
    assert {path.name for path in tmp_path.iterdir()} == {"a b"}


WHEN = """
import pytest

@pytest.fixture
def before(flux_instance):
    flux_instance.kvs.put("when", "setup")
    raise RuntimeError

@pytest.fixture
def after(flux_instance):
    yield
    flux_instance.kvs.put("when", "teardown")
    raise RuntimeError

def test_setup(before): pass

def test_teardown(after): pass

def test_passes(flux_instance): pass

@pytest.mark.xfail(strict=True)
def test_expected(flux_instance): assert 0
"""


@pytest.mark.slow
def test_errors_in_fixtures(run: Run, pytester: pytest.Pytester) -> None:
    result = run(WHEN, "--flux-dump=failed")
    result.assert_outcomes(passed=2, errors=2, xfailed=1)
    assert sorted(look(command, "when") for command in commands(result)) == ["setup", "teardown"]
    assert len(list(pytester.path.glob(".flux-dump/*"))) == 2


KILLED = """
import time

import pytest

@pytest.mark.parametrize("is_awaited", [True, False])
def test(flux_instance, is_awaited):
    assert flux_instance.submit(["true"]).result().success
    flux_instance.kvs.put("name", "kept", sync=True)
    flux_instance.brokers[0].kill()
    if is_awaited:
        while not flux_instance.lifecycle.run.dead_brokers():
            time.sleep(0.01)
    assert 0
"""


@pytest.mark.slow
def test_an_instance_whose_rank_0_is_dead(run: Run) -> None:
    result = run(KILLED, "--flux-dump=failed")
    assert result.stdout.str().count("rank 0 is not running; this is the data it left on disk") == 2
    for command in commands(result):
        assert look(command, "name") == "kept"
        assert re.search(r" true +CD +1 +1 ", call(command).stdout)


@pytest.mark.slow
def test_an_instance_that_cannot_be_dumped(run: Run) -> None:
    result = run(
        """
        def test(flux_instance):
            flux_instance.kill()
            assert 0
        """,
        "--flux-dump=failed",
    )
    assert "none: rank 0 is not running and left no data on disk" in result.stdout.str()


@pytest.mark.slow
def test_an_instance_that_does_not_answer(run: Run) -> None:
    """If rank 0 is suspended, ``--flux-dump`` reports that it is not responding instead of hanging."""
    result = run(
        """
        def test(flux_instance):
            flux_instance.brokers[0].stop()
            assert 0
        """,
        "--flux-dump=failed",
    )
    assert result.parseoutcomes()["failed"] == 1
    result.stdout.fnmatch_lines(["none: rank 0 is not responding: *"])


@pytest.mark.slow
def test_instances_that_make_way_are_not_those_of_the_next_test(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.fixture(scope="module", params=[1, 2])
        def cluster(request, flux_instance_factory): return flux_instance_factory(size=request.param)

        @pytest.mark.flux(size=2)
        def test_kills(flux_instance): flux_instance.brokers[0].kill()
        def test_first(flux_instance): assert 0
        def test_second(cluster): assert cluster.size == 1
        """,
        "--flux-dump=failed",
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=2, failed=2)
    assert len(commands(result)) == 2


@pytest.mark.slow
def test_a_test_may_remove_the_dump_directory(run: Run) -> None:
    source = """
        import pytest, shutil

        @pytest.fixture(autouse=True)
        def clean():
            yield
            shutil.rmtree("dumps")

        def test_first(flux_instance): pass
        def test_next(flux_instance): pass
        """
    run(source, "--flux-dump=failed", "--flux-dump-dir=dumps").assert_outcomes(passed=2)


@pytest.mark.slow
@pytest.mark.parametrize("is_usable", [True, False])
def test_tests_that_pass_leave_no_directory(
    run: Run, pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, is_usable: bool
) -> None:
    monkeypatch.setenv("TMPDIR", str(pytester.mkdir("tmp")))
    if not is_usable:
        # Dumps go to a temporary directory then.
        (pytester.path / ".flux-dump").touch()
    run("def test(flux_instance): pass", "--flux-dump=failed").assert_outcomes(passed=1)
    assert not [path for path in pytester.path.glob("**/*flux-dump*") if path.is_dir()]


@pytest.mark.slow
def test_a_dump_that_does_not_fit_is_reported(run: Run) -> None:
    result = run(
        """
        import os, resource

        def test(flux_instance):
            flux_instance.kvs.put("large", os.urandom(2_000_000))
            resource.setrlimit(resource.RLIMIT_FSIZE, (1_000_000, resource.RLIM_INFINITY))
            assert 0
        """,
        "--flux-dump=failed",
    )
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["none: [[]Errno 27[]] File too large"])


@pytest.mark.slow
def test_an_invalid_dump_directory_is_reported(run: Run) -> None:
    result = run("def test(flux_instance): assert 0", "--flux-dump=failed", "--flux-dump-dir=/dev/null/x")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["none: *Not a directory: '/dev/null/x'"])


@pytest.mark.slow
def test_wider_scopes_and_workers(run: Run) -> None:
    pytest.importorskip("xdist")
    result = run(
        """
        def test_one(flux_instance):
            flux_instance.kvs.put("name", "one")

        def test_two(flux_instance):
            flux_instance.kvs.put("name", "two")
            assert 0
        """,
        "--flux-dump=all",
        "--flux-scope=module",
        "-n2",
        "--dist=loadfile",
    )
    result.assert_outcomes(passed=1, failed=1)
    assert sorted(look(command, "name") for command in commands(result)) == ["one", "two"]
    result.stdout.fnmatch_lines(["*flux: dumps*", "*::test_one:"])


@pytest.mark.slow
def test_a_kept_directory_opens(run: Run) -> None:
    source = """
        import pytest_flux, shutil

        def test_it():
            with pytest_flux.FluxInstance(pytest_flux.Settings(broker="embedded"), keep=True) as first:
                first.kvs.put("answer", "42")
            with pytest_flux.open_dump(first.kept_at) as dump:
                assert dump.kvs.get_text("answer") == "42"
            with pytest_flux.start(broker="embedded", recovery=first.kept_at) as second:
                assert second.kvs.get_text("answer") == "42"
            shutil.rmtree(first.kept_at)
    """
    run(source).assert_outcomes(passed=1)
