"""Commands whose behaviour differs from flux-core's, or that need a whole instance of their own."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.embedded.commands.flux import main
from pytest_flux.protocol.release import FOLLOWED
from tests.client.scripted_broker import ScriptedBroker

_START = (sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", "-s1")
_WAIT = 60


def _start(*words: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*_START, *words],
        cwd=cwd,
        env={**os.environ, "FLUX_URI_RESOLVE_LOCAL": "t"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=_WAIT,
        check=False,
    )


@pytest.mark.slow
def test_an_unused_statedir_can_be_recovered(tmp_path: Path) -> None:
    state = tmp_path / "state"
    state.mkdir()
    assert _start(f"-Sstatedir={state}", "true", cwd=tmp_path).returncode == 0
    done = _start(f"--recovery={state}", "flux", "jobs", "-an", cwd=tmp_path)
    assert (done.returncode, done.stdout) == (0, "")


def test_an_empty_database_is_reported(tmp_path: Path) -> None:
    (tmp_path / "content.sqlite").touch()
    done = _start(f"-Sstatedir={tmp_path}", "--allow-damaged", "true", cwd=tmp_path)
    assert done.returncode == 0
    assert "content.sqlite is empty: its data has been lost" in done.stderr


@pytest.mark.slow
def test_an_instance_that_is_a_job_is_shut_down_by_its_id(tmp_path: Path) -> None:
    script = """
        id=$(flux alloc --bg -n1) && flux shutdown --quiet $id && flux job wait-event $id clean >/dev/null
        flux jobs -no '{status}' $id
        flux shutdown $id
    """
    done = _start("sh", "-c", script, cwd=tmp_path)
    assert done.stdout == "COMPLETED\n"
    assert "flux-shutdown: failed to resolve target " in done.stderr.replace("flux: ", "flux-shutdown: ")


@pytest.mark.slow
def test_admin_commands_run_at_the_end_in_their_order(tmp_path: Path) -> None:
    script = """
        flux admin cleanup-push 'echo the last >&2'
        printf 'echo 1 >&2\n  echo 2 >&2; echo 3 >&2\n' | flux admin cleanup-push
        flux admin cleanup-push </dev/null
    """
    done = _start("sh", "-c", script + "true", cwd=tmp_path)
    assert [line.split(": ")[-1] for line in done.stderr.splitlines()] == [
        "commands array is empty",
        *("1", "2", "3", "the last"),
    ]


@pytest.mark.slow
def test_startlog(tmp_path: Path) -> None:
    state = tmp_path / "state"
    state.mkdir()
    lasting = f"-Sstatedir={state}"
    _start(lasting, "true", cwd=tmp_path)
    assert _start(lasting, "flux", "startlog", "--check", "--quiet", cwd=tmp_path).returncode == 0
    _start(lasting, "sh", "-c", "kill -9 $(flux getattr broker.pid)", cwd=tmp_path)
    done = _start(lasting, "-Slog-stderr-level=6", "flux", "startlog", "--check", "-v", cwd=tmp_path)
    assert done.returncode == 1
    assert "Flux was not shut down properly" in done.stderr
    lines = [line.split() for line in done.stdout.splitlines()]
    assert [words[0] for words in lines] == [FOLLOWED] * 4
    assert [words[4] == "crashed" for words in lines] == [False, False, True, False]
    assert lines[-1][4] == "running"


@pytest.mark.slow
def test_cron_fires_once_if_the_interval_is_0(tmp_path: Path) -> None:
    script = """
        flux cron sync -d; flux cron interval --after=0.01 0 true
        until test "$(flux cron dump -k stats.success 1)" = 1; do :; done
        flux cron interval -c 2 0.01 true
        until test "$(flux cron dump -k stats.success 2)" = 2; do :; done
        flux cron dump -k stats.total 1
    """
    assert _start("sh", "-c", script, cwd=tmp_path).stdout.splitlines()[-1] == "1"


@pytest.mark.parametrize(
    "option", ["--count=x", "--options=timeout=x", "--options=rank=1,tiemout=3", "--options=rank"]
)
def test_cron_rejects_malformed_options_instead_of_ignoring_them(
    option: str, bed: ScriptedBroker, capsys: pytest.CaptureFixture[str]
) -> None:
    """If a mistyped ``--count`` were ignored, the entry would repeat forever."""
    assert main(["cron", "interval", option, "1h", "true"]) == 1
    refused = option.replace("rank=1,", "")
    assert capsys.readouterr().err.startswith(f"flux-cron interval: {refused}: ")
    assert bed.requests == []


def test_cron_wants_a_command(bed: ScriptedBroker, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["cron", "interval", "1h", " "]) == 1
    assert capsys.readouterr().err == "flux-cron interval: COMMAND is empty\n"
    assert bed.requests == []


@pytest.mark.slow
def test_cron_waits_for_the_sync_event(tmp_path: Path) -> None:
    script = """
        flux cron sync my.beat >/dev/null; flux cron event my.cause echo done >out; flux event pub my.cause
        test "$(flux cron dump -k stats.deferred 1)" = 1 && flux event pub my.beat
        until test "$(flux cron dump -k stats.success 1)" = 1; do :; done
        flux cron sync -d; flux cron interval -c 1 -o timeout=0.1 0.01 sleep inf
        until test "$(flux cron dump -k stats.failure 2)" = 1; do :; done
        flux cron list | awk '{print $3, $4, $NF}'
        flux module remove cron; flux cron list >/dev/null; flux module load cron sync=a.b sync_epsilon=1s
        flux cron sync; flux cron list | wc -l
    """
    done = _start("sh", "-c", script, cwd=tmp_path)
    assert done.stdout.splitlines() == [
        "sync: sync disabled.",
        "interval: cron-2 created",
        "STATE #RUNS STATUS",
        "Active 1 Success",
        "Stopped 1/1 Timeout",
        'sync: sync to event "a.b" epsilon=1.000s.',
        "1",
    ]
    assert "flux-cron list: " in done.stderr


@pytest.mark.slow
def test_python(tmp_path: Path) -> None:
    program = "import sys; print(sys.argv[1:])"
    done = _start("flux", "python", "-c", program, "--x", cwd=tmp_path)
    assert (done.returncode, done.stdout) == (0, "['--x']\n")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["keygen"], "CURVE certificates require flux-core"),
        (["filemap", "map", "x"], "Use flux-archive(1) instead."),
        (["config", "builtin", "shell_path"], "shell_path is a part of flux-core"),
        (["config", "builtin", "nope"], "nope is invalid"),
        (["lptest", "99999999999999999999"], "length 99999999999999999999 is over the limit of 10000000"),
    ],
)
def test_refusals(words: list[str], text: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(words) == 1
    assert text in capsys.readouterr().err


def test_builtin_paths(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["config", "builtin", "exec_path"]) == 0
    assert os.path.isdir(capsys.readouterr().out.strip())


@pytest.mark.slow
def test_proxy_uses_no_ssh_if_uris_are_resolved_locally(engine):
    script = """
        export FLUX_SSH=false FLUX_URI_RESOLVE_LOCAL=t
        job=$(flux alloc --bg -n1)
        flux proxy $job flux getattr instance-level
        flux proxy ssh://localhost${FLUX_URI#local://} flux getattr instance-level
        flux shutdown --quiet $job
    """
    with pytest_flux.start(broker=engine) as flux:
        assert flux.run(["sh", "-ec", script], check=True).stdout.split() == ["1", "0"]
