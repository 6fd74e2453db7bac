"""Instances that something else has started, or that outlive a run; hooks."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.launcher.attach import find_instance
from pytest_flux.launcher.engine import EMBEDDED_BROKER
from tests.plugin.conftest import Run
from tests.shell import PYTHON

TEST = """
import pytest

def test(flux_instance):
    open("uris", "a").write(flux_instance.uri + "\\n")
    assert flux_instance.run("flux getattr size").stdout == "1\\n"
"""


@pytest.fixture
def own_tmpdir(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A TMPDIR for one test: a sweep must not end what other tests keep alive."""
    directory = Path(tempfile.mkdtemp(prefix="a-"))
    monkeypatch.setenv("TMPDIR", str(directory))
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def outside() -> Iterator[pytest_flux.FluxInstance]:
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


def test_an_attached_instance_has_its_own_size(run: Run) -> None:
    with pytest_flux.start(broker="embedded", size=3) as flux:
        result = run("def test(flux_instance): assert 'size=3' in repr(flux_instance)", f"--flux-uri={flux.uri}")
    result.assert_outcomes(passed=1)


@pytest.mark.slow
def test_uri_and_attach(
    run: Run, pytester: pytest.Pytester, outside: pytest_flux.FluxInstance, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(TEST, f"--flux-uri={outside.uri}").assert_outcomes(passed=1)
    monkeypatch.setenv("FLUX_URI", outside.uri)
    result = run(TEST, "--flux-attach")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines([f"flux: the instance at {outside.uri}"])
    assert set((pytester.path / "uris").read_text().split()) == {outside.uri}
    assert outside.client.size == 1


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
@pytest.mark.parametrize("way", ["--flux-uri={}", "--flux-keep-alive", "--flux-shared -n1"])
def test_evidence_from_the_instance_of_another_process(run, pytester, outside, way):
    source = TEST + "def test_fails(flux_instance): test(flux_instance); assert False"
    files = ("--flux-keep=failed", "--flux-dump=failed", "--flux-dump-dir=dumps", "--flux-report=page.html")
    result = run(source, *way.format(outside.uri).split(), *files, "--junitxml=junit.xml")
    run("", "--flux-sweep")
    result.assert_outcomes(passed=1, failed=1)
    assert len(set((pytester.path / "uris").read_text().split())) == 1
    assert ["test_fails" in each.name for each in (pytester.path / "dumps").iterdir()] == [True]


@pytest.mark.slow
def test_failures_tell_of_an_attached_instance(
    run: Run, pytester: pytest.Pytester, outside: pytest_flux.FluxInstance
) -> None:
    outside.run("flux logger before", check=True)
    source = """
        def test(flux_instance):
            flux_instance.run("flux logger 'of the test'", check=True)
            assert False
        """
    result = run(source, f"--flux-uri={outside.uri}", "--junitxml=it.xml")
    result.assert_outcomes(failed=1)
    text = (pytester.path / "it.xml").read_text(encoding="utf-8")
    assert re.search(f'value="attached [0-9.]+, size 1, {outside.uri}"', text)
    result.stdout.fnmatch_lines(["*flux: log of rank 0 (flux_instance)*", "*logger.notice[[]0]: of the test"])
    assert "before" not in result.stdout.str()


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
def test_kept_instances_that_tests_have_killed_are_replaced(run: Run) -> None:
    source = """
        import os, pytest, signal

        @pytest.mark.parametrize("signum", [signal.SIGKILL, signal.SIGSTOP, 0])
        def test(flux_instance, signum):
            os.kill(int(flux_instance.getattr("broker.pid")), signum)
        """
    run(source, "--flux-keep-alive").assert_outcomes(passed=3)
    run("", "--flux-sweep")


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
def test_failures_have_no_log_of_earlier_runs(run: Run) -> None:
    source = """
        def test(flux_instance):
            flux_instance.run("flux logger 'of run NUMBER'", check=True)
            assert False
        """
    # pytest reuses the bytecode of a file that has the same size and was written in the same second.
    first, second = (run(source.replace("NUMBER", number), "--flux-keep-alive") for number in ("1", "22"))
    first.stdout.fnmatch_lines(["(normal boot)", "*logger.notice[[]0]: of run 1"])
    assert "of run 1" not in second.stdout.str()
    run("", "--flux-sweep")


@pytest.mark.slow
def test_what_would_harm_an_attached_instance_is_refused(run: Run, outside: pytest_flux.FluxInstance) -> None:
    result = run(
        """
        import pytest

        def test_brokers(flux_instance):
            with pytest.raises(Exception, match="was not started for tests"):
                flux_instance.brokers

        def test_factory(flux_instance_factory):
            flux_instance_factory()

        def test_call(flux_instance):
            flux_instance()

        @pytest.mark.flux(size=2)
        def test_size(flux_instance): pass
        """,
        f"--flux-uri={outside.uri}",
        "-rs",
    )
    result.assert_outcomes(passed=1, skipped=3)
    result.stdout.fnmatch_lines(["*size=2 was requested, but the instance at * differs (size 1, no clock)"])
    for name in ("flux_instance_factory", "flux_instance()"):
        result.stdout.fnmatch_lines([f"*: {name} cannot start instances, because this run uses the one at *"])


@pytest.mark.slow
def test_an_attached_instance_that_has_the_clock(run: Run) -> None:
    source = """
        import pytest

        @pytest.mark.flux(clock="CLOCK")
        def test_clock(flux_instance): flux_instance.clock.advance("1h")
        """
    with pytest_flux.start(broker="embedded", clock="manual") as outside:
        run(source.replace("CLOCK", "manual"), f"--flux-uri={outside.uri}").assert_outcomes(passed=1)
        result = run(source.replace("CLOCK", "auto"), f"--flux-uri={outside.uri}", "-rs")
    result.stdout.fnmatch_lines(["*clock='auto' was requested, * differs (size 1, manual clock)"])


@pytest.mark.slow
def test_keep_alive_and_sweep(run: Run, pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    run(TEST, "--flux-keep-alive").assert_outcomes(passed=1)
    run(TEST, "--flux-keep-alive").assert_outcomes(passed=1)
    first, second = (pytester.path / "uris").read_text().split()
    assert first == second
    rundir = os.path.dirname(first.removeprefix("local://"))
    assert os.path.isdir(rundir)
    result = run("", "--flux-sweep")
    result.stdout.fnmatch_lines([f"instance at {first}: stopped"])
    assert not os.path.exists(rundir)


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
def test_what_is_kept_alive_is_not_for_the_next_version(run: Run, pytester: pytest.Pytester) -> None:
    broker = pytester.path / "flux-broker"
    broker.write_text(f'#!/bin/sh\nPYTEST_FLUX_PYTHON={PYTHON} exec "{EMBEDDED_BROKER}" "$@"\n')
    broker.chmod(0o755)
    try:
        for version in (1, 1, 2):
            os.utime(broker, (version, version))
            run(TEST, "--flux-keep-alive", f"--flux-broker={broker}").assert_outcomes(passed=1)
        first, second, third = (pytester.path / "uris").read_text().split()
        assert first == second != third
    finally:
        run("", "--flux-sweep")


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
def test_an_instance_of_another_release_is_not_reused_but_is_swept(run: Run, pytester: pytest.Pytester) -> None:
    as_other_release = "from pytest_flux.plugin.instances.sharing import registry\nregistry.__version__ = '0'\n"
    try:
        run(as_other_release + TEST, "--flux-keep-alive").assert_outcomes(passed=1)
        run(TEST, "--flux-keep-alive").assert_outcomes(passed=1)
    finally:
        result = run("", "--flux-sweep")
    first, second = (pytester.path / "uris").read_text().split()
    assert first != second
    result.stdout.fnmatch_lines_random([f"instance at {uri}: stopped" for uri in (first, second)])


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
def test_a_kept_alive_instance_is_restored_before_reuse(run: Run, pytester: pytest.Pytester) -> None:
    source = """
        import pytest

        @pytest.mark.parametrize("number", range(2))
        def test(flux_instance, number):
            flux = flux_instance
            assert flux.client.jobs.list() == []
            assert not flux.kvs.exists("left")
            assert flux.rpc("job-manager.queue-status", {})["start"]
            flux.kvs.put("left", "1")
            flux.submit(["sleep", "1000"]).wait_event("start")
            flux.run("flux queue stop -a", check=True)
            open("uris", "a").write(flux.uri + "\\n")
    """
    try:
        for _ in range(2):
            result = run(source, "--flux-keep-alive")
            result.assert_outcomes(passed=2)
        (uri,) = set((pytester.path / "uris").read_text().split())
        result.stdout.fnmatch_lines(
            [
                "*flux: kept alive for the next run*",
                f"{uri}  (broker='embedded')",
                f"  attach: *flux-start* --attach {uri}",
                "  stop all: pytest --flux-sweep",
            ]
        )
        command = [sys.executable, "-m", "pytest_flux.launcher.flux_start"]
        pid = subprocess.check_output([*command, "--attach", uri, "flux", "getattr", "broker.pid"], text=True)
        for target in (pid.strip(), "last"):
            done = subprocess.run(
                [*command, "--attach", target, "sh", "-c", "echo $FLUX_URI; exit 7"], capture_output=True, text=True
            )
            assert (done.returncode, done.stderr) == (7, "")
            assert done.stdout == f"{uri}\n" or target == "last"
    finally:
        run("", "--flux-sweep")


_COME_AND_GO = """
import os
open("old", "w").close()
os.utime("old", (0, 0))
while True:
    for number in range(100):
        os.mkdir(f"flux-{number}")
        os.link("old", f"flux-{number}/local-0")
    for number in range(100):
        os.unlink(f"flux-{number}/local-0")
        os.rmdir(f"flux-{number}")
"""


@pytest.mark.slow
@pytest.mark.usefixtures("outside")
def test_instances_that_end_while_the_newest_is_sought(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """``find_instance("last")`` succeeds while other run directories appear and disappear, as on a busy machine."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with (
        tempfile.TemporaryDirectory(prefix="flux-", dir="/tmp") as rundir,
        pytest_flux.start(broker="embedded", rundir=rundir),
        subprocess.Popen([sys.executable, "-c", _COME_AND_GO], cwd=tmp_path) as others,
    ):
        try:
            for _ in range(60):
                assert find_instance("last").startswith("local://")
        finally:
            others.kill()


@pytest.mark.slow
def test_attach_says_what_it_cannot_find() -> None:
    command = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--attach"]
    for target, told in (
        ("local:///no-such-path/local-0", "No such file or directory"),
        ("999999999", "no such process"),
        ("ftp:x", "No plugin for URI scheme ftp"),
    ):
        done = subprocess.run([*command, target, "true"], capture_output=True, text=True)
        assert (done.returncode, done.stdout) == (1, "")
        assert f"--attach={target}: {told}" in done.stderr
    done = subprocess.run([*command, "last", "-s2"], capture_output=True, text=True)
    assert "--attach starts no instance, and cannot be combined with --test-size" in done.stderr


@pytest.mark.slow
def test_attach_to_a_process_with_several_instances(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "up")
    script = f"""
import os, subprocess, sys, pytest_flux

def attach():
    launcher = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--attach", str(os.getpid())]
    return subprocess.run([*launcher, "printenv", "FLUX_URI"], capture_output=True, text=True)

with pytest_flux.start(broker="embedded") as one:
    one.submit("flux start -s1 sh -c 'echo up >{tmp_path}/up; sleep inf'")
    open("{tmp_path}/up").read()
    assert attach().stdout == one.uri + "\\n"
    with pytest_flux.start(broker="embedded") as other:
        refused = attach()
        assert refused.returncode == 1
        assert f"--attach={{os.getpid()}}: this process has 2 instances; specify one of: " in refused.stderr
        assert one.uri in refused.stderr and other.uri in refused.stderr
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
def test_kept_instance_that_is_broken_is_replaced(run: Run, pytester: pytest.Pytester) -> None:
    source = """
        import pytest

        @pytest.mark.flux(size=2)
        @pytest.mark.parametrize("number", range(2))
        def test(flux_instance, number):
            assert flux_instance.client.size == 2
            flux_instance.brokers[1].kill()
            flux_instance.wait_status("degraded")
    """
    try:
        run(source, "--flux-keep-alive").assert_outcomes(passed=2)
    finally:
        run("", "--flux-sweep")


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
def test_sweep_leaves_what_was_kept_on_purpose(run: Run, pytester: pytest.Pytester) -> None:
    result = run("def test(flux_instance): open('rundir', 'w').write(flux_instance.rundir)\n", "--flux-keep=all")
    result.assert_outcomes(passed=1)
    rundir = (pytester.path / "rundir").read_text()
    assert rundir not in run("", "--flux-sweep").stdout.str()
    # Markers of 0.1.0 do not say whether a directory is kept.
    marker = Path(rundir, ".pytest-flux")
    values = json.loads(marker.read_text())
    del values["kept"]
    marker.write_text(json.dumps(values))
    assert rundir not in run("", "--flux-sweep").stdout.str()
    assert os.path.exists(f"{rundir}/log")
    run("", "--flux-sweep=all").stdout.fnmatch_lines([f"directory {rundir}: removed"])
    assert not os.path.exists(rundir)
    result = run("", "--flux-sweep=al")
    result.stderr.fnmatch_lines(["ERROR: --flux-sweep=al: did you mean --flux-sweep=all?"])


@pytest.mark.slow
def test_debugger_stops_in_the_test_and_shows_how_to_attach(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(test_it="def test(flux_instance):\n    flux_instance.submit('exit 3').result().check()\n")
    command = [sys.executable, "-m", "pytest", "--flux-broker=embedded", "--pdb", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=pytester.path, input="q\n", capture_output=True, text=True)
    assert "flux: flux_instance: " in done.stdout
    assert re.search("flux-start'? --attach local://", done.stdout)
    assert f"> {pytester.path}/test_it.py(2)test()" in done.stdout


@pytest.mark.slow
def test_sweep_removes_only_what_is_ours(run: Run, pytester: pytest.Pytester) -> None:
    ours, others = (Path(tempfile.mkdtemp(prefix="flux-")) for _ in range(2))
    ended = subprocess.Popen(["true"])
    ended.wait()
    (ours / ".pytest-flux").write_text(json.dumps({"pid": ended.pid, "created": 1.0, "rundir": str(ours)}))
    environ = {**os.environ, "FLUX_START_URI": f"local://{ours}/start"}
    orphan = subprocess.Popen(["sleep", "1000"], env=environ)
    result = run("", "--flux-sweep")
    result.stdout.fnmatch_lines([f"process {orphan.pid} (sleep): killed", f"directory {ours}: removed"])
    assert orphan.wait(5) == -9
    assert (ours.exists(), others.exists()) == (False, True)
    others.rmdir()


@pytest.mark.slow
def test_hooks(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makeconftest(
        """
        import dataclasses
        from pytest_flux.launcher.engine import EMBEDDED_BROKER

        def pytest_flux_settings(settings, nodeid):
            if "test_two" in nodeid:
                return dataclasses.replace(settings, size=2)

        def pytest_flux_engine(broker):
            return EMBEDDED_BROKER if broker == "mine" else None

        def pytest_flux_instance_started(instance, nodeid): print("started", instance.size, nodeid)
        def pytest_flux_instance_failed(settings, error, nodeid): print("failed", settings.timeout, nodeid)
        def pytest_flux_instance_stopped(instance, error, nodeid): print("stopped", error, nodeid)
        """
    )
    result = run(
        """
        import pytest

        def test_two(flux_instance): assert flux_instance.client.size == 2

        @pytest.mark.flux(broker="mine")
        def test_engine(flux_instance): assert flux_instance.client.size == 1

        @pytest.mark.flux(attrs={"broker.rc1_path": "false"}, timeout=30)
        def test_fails(flux_instance): pass

        @pytest.mark.flux(broker="yours")
        def test_unknown(flux_instance): pass
        """,
        "-s",
    )
    result.assert_outcomes(passed=2, errors=2)
    for line in ("started 2 *test_two", "failed 30* *test_fails", "stopped None *test_two"):
        result.stdout.fnmatch_lines([f"*{line}*"])
    result.stdout.fnmatch_lines(["*broker='yours': valid values: auto, system, embedded*"])


@pytest.mark.slow
def test_hooks_that_fail(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makeconftest(
        """
        import pytest

        def pytest_flux_instance_started(instance, nodeid):
            if "test_refused" in nodeid:
                open("refused", "w").write(instance.rundir)
                raise ValueError("started")

        def pytest_flux_instance_stopped(instance, nodeid):
            if "test_accused" in nodeid:
                pytest.fail("stopped")
        """
    )
    result = run(
        """
        import os

        def test_refused(flux_instance): pass
        def test_accused(flux_instance): pass
        def test_next(flux_instance): assert not os.path.exists(open("refused").read())
        def test_last(flux_instance): pass
        """
    )
    result.assert_outcomes(passed=3, errors=2)
    result.stdout.fnmatch_lines(["_* setup *test_refused*", "_* teardown *test_accused*", "Failed: stopped"])


@pytest.mark.slow
@pytest.mark.usefixtures("own_tmpdir")
def test_a_hook_that_fails_on_a_kept_instance_gets_a_new_one(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makeconftest("""
        import pytest

        uris, stops = [], []

        def pytest_flux_instance_started(instance, nodeid):
            uris.append(instance.uri)
            if "skipped" in nodeid:
                pytest.skip("not now")
            instance.run("flux resource drain 0 login", check=True)
            assert "wrong" not in nodeid

        def pytest_flux_instance_stopped(): stops.append(1)

        def pytest_unconfigure(): print(len(uris), "calls,", len(stops), "stops,", len(set(uris)), "instances")
        """)
    source = "\n".join(f"def test_{name}(flux_instance): pass" for name in ("first", "skipped", "second", "wrong"))
    result = run(source, "--flux-keep-alive", "-p", "no:randomly")
    run("", "--flux-sweep")
    result.assert_outcomes(passed=2, skipped=1, errors=1)
    result.stdout.fnmatch_lines(["6 calls, 6 stops, 3 instances"])
