"""What users do with jobs: run, submit, attach, cancel, wait."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from pytest_flux.embedded.commands.programs.proxy import _hang_up
from pytest_flux.protocol import changes
from tests.embedded.commands.jobs.commands import WAIT, Commands
from tests.parity.differences import differs


@pytest.mark.slow
def test_run_on_every_node(flux: Commands) -> None:
    result = flux("run", "-N4", "-l", "hostname")
    assert result.code == 0
    assert sorted(result.out.splitlines()) == [f"{rank}: {os.uname().nodename}" for rank in range(4)]


@pytest.mark.slow
def test_copies_and_the_highest_exit_code(flux: Commands) -> None:
    result = flux("submit", "--cc=1-20", "--wait", "sh", "-c", "exit $(({cc}%3==0))")
    assert (result.code, result.err) == (1, "")
    assert len(result.out.splitlines()) == 20
    assert flux("submit", "--cc=1-3", "--quiet", "--wait", "true").shown == (0, "", "")
    watched = flux("submit", "--bcc=5,7", "--watch", "sh", "-c", "echo {cc}$FLUX_JOB_CC")
    assert sorted(watched.out.splitlines())[:2] == ["5", "7"]
    assert flux("run", "--env=FLUX_JOB_CC=no", "printenv", "FLUX_JOB_CC").out == "no\n"


@pytest.mark.slow
def test_exit_codes(flux: Commands) -> None:
    assert flux("run", "sh", "-c", "exit 3").shown == (3, "", "flux-job: task(s) exited with exit code 3\n")
    killed = flux("run", "sh", "-c", "kill -9 $$")
    assert (killed.code, "flux-job: task(s) Killed\n") == (137, killed.err[-25:])
    missing = flux("run", "nosuchprogram")
    assert missing.code == 127
    assert "No such file or directory" in missing.err
    assert flux("run", "-N99", "true").code == 1


@pytest.mark.slow
def test_binary_output_and_input(flux: Commands) -> None:
    job = flux.id("submit", "printf", r"\377\000x")
    assert flux.raw("job", "attach", job) == (0, b"\xff\0x", b"")
    data = bytes(range(256)) * 300
    assert flux.raw("run", "cat", stdin=data) == (0, data, b"")
    assert flux("run", "-n2", "-l", "--input=1", "cat", stdin="a\n").out == "1: a\n"
    # In JSON, six times as much: more than a socket takes at once.
    zeros = bytes(150_000)
    assert flux.raw("run", "wc", "-c", stdin=zeros) == (0, b"150000\n", b"")


@pytest.mark.slow
def test_input_that_a_job_does_not_read(flux: Commands) -> None:
    numbers = b"".join(b"%d\n" % number for number in range(1, 30001))
    job = flux.id("submit", "seq", "30000")
    flux("job", "wait-event", job, "clean")
    assert flux.raw("job", "attach", job, stdin=b"") == (0, numbers, b"")
    assert flux.raw("job", "attach", job, stdin=b"late")[::2] == (1, b"flux-job: stdin not accepted by job\n")
    # This one goes on, and never reads it.
    Path(flux.directory, "in").write_text("text\n")
    job = flux.id("submit", "--input=in", "sleep", "inf")
    assert flux.raw("job", "attach", job, stdin=b"more") == (1, b"", b"flux-job: stdin not accepted by job\n")
    flux("cancel", job)


@pytest.mark.slow
def test_files(flux: Commands) -> None:
    Path(flux.directory, "in").write_text("text\n")
    assert flux("run", "--input=in", "--output={{id}}.out", "cat").code == 0
    (output,) = Path(flux.directory).glob("*.out")
    assert output.read_text() == "text\n"
    assert flux("run", "--cwd=/", "pwd").out == "/\n"
    assert flux("run", "--add-file=name=in", "sh", "-c", "cat $FLUX_JOB_TMPDIR/name").out == "text\n"


def test_time_limit(flux: Commands) -> None:
    result = flux("run", "-t", "0.3s", "sleep", "60")
    assert result.code == 142
    assert "type=timeout severity=0 resource allocation expired" in result.err


@pytest.mark.slow
def test_cancel(flux: Commands) -> None:
    job = flux.id("submit", "sleep", "60")
    assert flux("job", "wait-event", "-q", job, "start").code == 0
    assert flux("cancel", "-m", "not needed", job).shown == (0, "", "")
    result = flux("job", "attach", job)
    assert result.code == 143
    assert f"job.exception {job} type=cancel severity=0 not needed\n" in result.err
    assert flux("jobs", "-no", "{status} {inactive_reason}", job).out == "CANCELED Canceled: not needed\n"


@pytest.mark.slow
def test_dependencies(flux: Commands) -> None:
    first = flux.id("submit", "sleep", "60")
    second = flux.id("submit", f"--dependency=afterany:{first}", "echo", "second")
    assert flux("jobs", "-no", "{state} {dependencies}", second).out == f"DEPEND after-finish={first}\n"
    assert flux("cancel", first).code == 0
    assert flux("job", "attach", second).out == "second\n"
    assert flux("submit", "--dependency=afterok", "true").code == 1


@pytest.mark.slow
def test_drained_node_is_not_used(flux: Commands) -> None:
    assert flux("resource", "drain", "1", "broken").shown == (0, "", "")
    try:
        ranks = flux("run", "-N3", "sh", "-c", "echo ${FLUX_URI##*-}").out.split()
        assert sorted(ranks) == ["0", "2", "3"]
        assert flux("resource", "drain", "-no", "{ranks} {state} {reason}").out == "1 drained broken\n"
        assert flux("resource", "drain", "1", "again").code == 1
        # Whatever comes after the targets belongs to the reason.
        assert flux("resource", "drain", "-f", "1", "--", "see", "--help", "-5").shown == (0, "", "")
        assert flux("resource", "drain", "-no", "{reason}").out == "see --help -5\n"
    finally:
        assert flux("resource", "undrain", "1").code == 0
    assert flux("resource", "status", "-no", "{state} {nnodes}").out == "avail 4\n"


def test_signals_are_passed_on(flux: Commands) -> None:
    with flux.popen(
        "run", "sh", "-c", "trap 'echo got; exit 5' USR1; echo ready; while :; do sleep 0.05; done"
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        process.send_signal(signal.SIGUSR1)
        assert process.communicate(timeout=30)[0] == b"got\n"
        assert process.returncode == 5


@pytest.mark.slow
def test_signals_for_a_pending_job_do_not_end_attach(flux: Commands) -> None:
    job = flux.id("submit", "--urgency=hold", "true")
    with flux.popen("job", "attach", "--show-events", job) as process:
        assert process.stderr is not None
        try:
            # The signal handlers are installed before the first event is shown.
            assert b"job.submit" in process.stderr.readline()
            for signum in (signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1):
                process.send_signal(signum)
                assert b"flux-job: kill: job is not running\n" in process.stderr
        finally:
            flux("cancel", job)
        assert process.wait(WAIT) == 1


def test_two_interrupts_cancel(flux: Commands) -> None:
    with flux.popen("run", "sh", "-c", "echo ready; exec sleep 60") as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline() == b"ready\n"
        process.send_signal(signal.SIGINT)
        assert process.stderr.readline() == b"flux-job: one more ctrl-C within 2s to cancel or ctrl-Z to detach\n"
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=30)
        assert b"type=cancel severity=0 interrupted by ctrl-C" in err
        assert process.returncode == 143


def test_an_interrupt_loses_no_ids(flux: Commands) -> None:
    # As in flux-core, stderr is buffered, but a log file is written line by line.
    with flux.popen("submit", "--wait", "-vv", "--log-stderr=/dev/stderr", "sleep", "60") as process:
        assert process.stderr is not None
        assert b": submit {" in process.stderr.readline()
        process.send_signal(signal.SIGINT)
        job = process.communicate(timeout=30)[0].decode().strip()
    assert process.returncode == -signal.SIGINT
    assert flux("cancel", job).shown == (0, "", "")


@pytest.mark.slow
def test_bulksubmit(flux: Commands) -> None:
    result = flux("bulksubmit", "--quiet", "--watch", "--sep=none", "echo", "<{}>", stdin="a b\nc")
    assert sorted(result.out.splitlines()) == ["<a>", "<b>", "<c>"]
    words = ("--dry-run", "echo", "{0./%}", "{1}", "{seq}", ":::", "x/a.c", "b", ":::", "1", "2")
    assert flux("bulksubmit", *words).out.splitlines() == [
        "bulksubmit: submit echo a 1 0",
        "bulksubmit: submit echo a 2 1",
        "bulksubmit: submit echo b 1 2",
        "bulksubmit: submit echo b 2 3",
    ]


@pytest.mark.parametrize(
    ("words", "stdin", "shown"),
    [
        (r"--sep=\0 echo <{}>", "a b\nc\0", "echo <a b\nc>"),
        ("--bank={} true ::: physics", "", "-Bphysics true"),
        ("--define=n=os.path.normpath(x) echo {0.n} ::: a//b", "", "echo a/b"),
        ("--define=text=x.upper() echo {0.text} ::: a", "", "echo A"),
        ("--resources-shape=slot{task}/core echo {} ::: a", "", "echo a"),
    ],
)
def test_inputs_of_bulksubmit(flux: Commands, words: str, stdin: str, shown: str) -> None:
    result = flux("bulksubmit", "--dry-run", *words.split(" "), stdin=stdin)
    assert result.shown == (0, f"bulksubmit: submit {shown}\n", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "code"),
    [
        ("submit --wait-event=submit --wait false", 1),
        ("submit --wait --wait-event=submit false", 0),
        ("bulksubmit --wait-event={} false ::: submit", 0),
    ],
)
def test_the_event_to_wait_for(flux: Commands, words: str, code: int) -> None:
    result = flux(*words.split(" "))
    assert result.code == code, result.err


def test_zero_gpus_go_with_per_resource_options(flux: Commands) -> None:
    assert flux("run", "--dry-run", "-N1", "--tasks-per-node=2", "-g0", "true").code == 0
    assert flux("run", "--dry-run", "-N1", "--tasks-per-node=2", "-g1", "true").code == 1


@pytest.mark.slow
@pytest.mark.parametrize("output", [[], ["--output=log"]], ids=["kvs", "file"])
def test_lines_of_a_killed_task_keep_their_labels(flux: Commands, tmp_path: Path, output: list[str]) -> None:
    result = flux("run", "-l", f"--cwd={tmp_path}", *output, "sh", "-c", "seq 12000; kill -KILL $$")
    text = (tmp_path / "log").read_text() if output else result.out
    assert text.splitlines() == [f"0: {number}" for number in range(1, 12001)]


@pytest.mark.slow
def test_a_long_line_has_one_label(flux: Commands) -> None:
    result = flux("run", "-l", "sh", "-c", r"head -c 600000 /dev/zero | tr '\0' x; echo")
    assert (result.out.count("0: "), len(result.out)) == (1, 600004)


@pytest.mark.slow
def test_a_relative_tmpdir_is_in_the_directory_of_the_job(flux: Commands, tmp_path: Path) -> None:
    result = flux("run", f"--cwd={tmp_path}", "--env=TMPDIR=relative", "printenv", "TMPDIR")
    assert (result.out, (tmp_path / "relative").is_dir()) == ("relative\n", True)


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("bulksubmit --define=a=x.b echo {0.a} ::: i", "--define: a: *'b'* (x is 'i')"),
        ("bulksubmit --define=a=int(x) echo {0.a} ::: i", "--define: a: *'i'"),
        ("bulksubmit echo {} ::: i :::+", ":::+: there are no inputs"),
        ("bulksubmit echo {} ::::", "::::: missing file name"),
        ("submit --cc=1 --job-name={cc.a} true", "{cc.a}: *'a'"),
        ("submit --cc=1 echo {cc[0]}", "Invalid replacement string in command: '{cc[0]}'"),
        ("housekeeping list -i nosuch", "host nosuch not found in host map"),
        ("housekeeping kill -t nosuch", "host nosuch not found in host map"),
        ("job memo f1 a..b=1", "failed to set a..b=1 in memo object: Invalid argument"),
    ],
)
def test_mistakes(flux: Commands, words: str, text: str) -> None:
    result = flux(*words.split(" "))
    assert (result.code, result.out) == (1, "")
    # A star stands for Python's own words.
    assert re.search(".*".join(map(re.escape, text.split("*"))), result.err), result.err
    assert "Traceback" not in result.err


@pytest.mark.slow
def test_every_log_of_a_job_is_followed_to_its_end(flux: Commands) -> None:
    job = flux.id("submit", "true")
    for path, last in (("eventlog", "clean"), ("exec", "done"), ("output", "data")):
        result = flux("job", "eventlog", "--follow", "-f", "json", "-p", path, job)
        # Before 0.89, the command waits for the last event of the main eventlog in every log.
        assert result.err in (("",) if path == "eventlog" else ("", "flux-job: event 'clean' never received\n"))
        assert result.code == bool(result.err)
        assert json.loads(result.out.splitlines()[-1])["name"] == last


@pytest.mark.slow
def test_a_key_that_is_no_eventlog(flux: Commands, request: pytest.FixtureRequest) -> None:
    job = flux.id("submit", "--wait", "true")
    lines: list[tuple[str, ...]] = [("eventlog", "-p", "jobspec", job)]
    if differs(request.node.callspec.params["instance"], "waits for events of a key that has none"):
        lines.append(("wait-event", "-p", "R", job, "x"))
    for words in lines:
        result = flux("job", *words)
        assert (result.code, result.out) == (1, "")
        assert result.err.startswith("flux-job: event")


@pytest.mark.slow
def test_batch(flux: Commands) -> None:
    script = (
        "#!/bin/sh\n# flux: -N1 --job-name=named\n# flux: --output=out\nflux getattr size\nflux run echo nested\n"
    )
    Path(flux.directory, "script").write_text(script)
    job = flux.id("batch", "script")
    assert flux("job", "status", job).code == 0
    assert Path(flux.directory, "out").read_text() == "1\nnested\n"
    assert flux("jobs", "-no", "{name}", job).out == "named\n"


@pytest.mark.since(changes.LOGGED_COMMANDS)
@pytest.mark.slow
def test_a_batch_instance_runs_the_cleanup_commands_of_flux_core_in_order(flux: Commands) -> None:
    lines = ("#!/bin/sh", "# flux: -N1 --broker-opts=-v", "# flux: --output=out", "flux submit sleep 1000", "")
    Path(flux.directory, "script").write_text("\n".join(lines))
    assert flux("job", "status", flux.id("batch", "script")).code == 0
    log = Path(flux.directory, "out").read_text()
    assert re.findall(r"cleanup\.\d: flux (.*) Exited \(rc=(\d+)", log) == [
        ("queue stop --quiet --all --nocheckpoint", "0"),
        ("resource acquire-mute", "0"),
        ("cancel --user=all --quiet --states RUN", "0"),
        ("queue idle --quiet", "0"),
    ]
    assert "flux-cancel: Canceled 1 job (0 errors)" in log


@pytest.mark.slow
def test_alloc_and_proxy(flux: Commands) -> None:
    assert flux("alloc", "-N2", "flux", "getattr", "size").out == "2\n"
    job = flux.id("alloc", "--bg", "-N1")
    try:
        assert flux("uri", job).out.startswith("ssh://")
        assert flux("proxy", job, "flux run echo inside").out == "inside\n"
        assert flux("uri", "--local", job).out.startswith("local:///")
        assert "inside" not in flux("jobs", "-R", "-no", "{name}").out
        assert flux("jobs", "-Ra", "-no", "{name}").out.endswith("\necho\n")
        proxy = flux.popen("proxy", job, "echo ready; exec cat")
        staying = flux.popen("proxy", "--nohup", job, "echo ready; exec cat")
        for process in (proxy, staying):
            assert process.stdout is not None
            assert process.stdout.readline() == b"ready\n"
    finally:
        # An instance whose job is canceled has five seconds to end before it is killed, and then leaves its rundir.
        assert flux("shutdown", "--quiet", job).code == 0
        assert flux("job", "wait-event", "-q", job, "clean").code == 0
    assert proxy.wait(WAIT) == 128 + signal.SIGHUP
    assert b"Lost connection to Flux\n" in proxy.communicate()[1]
    assert staying.communicate(b"still here", WAIT) == (b"still here", b"")


@pytest.mark.slow
def test_a_proxy_whose_command_has_exited_reports_no_lost_connection():
    """The thread that watches the connection may start only after the main thread has closed it."""
    messages = []
    with subprocess.Popen(["true"], stdout=subprocess.PIPE) as process:
        process.wait()
        _hang_up(process.stdout.fileno(), process, SimpleNamespace(log=messages.append))
    assert messages == []


@pytest.mark.parametrize("signum", [signal.SIGHUP, signal.SIGTERM])
def test_a_proxy_that_is_killed_leaves_no_directory(flux: Commands, signum: int) -> None:
    proxy = flux.popen("proxy", "/", "echo $FLUX_URI; exec cat")
    assert proxy.stdout is not None
    socket = Path(proxy.stdout.readline().decode().strip().removeprefix("local://"))
    assert socket.is_socket()
    proxy.send_signal(signum)
    assert proxy.wait(WAIT) == -signum
    assert not socket.parent.exists()
    proxy.communicate()


@pytest.mark.slow
def test_watch(flux: Commands) -> None:
    job = flux.id("submit", "sh", "-c", "echo out; exit 4")
    assert flux("watch", job).shown == (4, "out\n", "")
    assert flux("watch", "-l", job).out == f"{job}: 0: out\n"


@pytest.mark.slow
def test_watch_tells_where_output_goes(flux: Commands) -> None:
    result = flux("submit", "--quiet", "--watch", "-n2", "--output=file", "true")
    assert result.shown == (0, "", "0-1: stdout redirected to file\n0-1: stderr redirected to file\n")
    labelled = flux("submit", "--quiet", "--watch", "-l", "--output=file", "true")
    assert labelled.shown == (0, "", "ID: 0: stdout redirected to file\nID: 0: stderr redirected to file\n")


def test_lines_of_several_tasks_stay_apart(flux: Commands) -> None:
    job = flux.id("submit", "-n2", "printf", "a\\rb")
    lines = flux("watch", "-l", job).out.split("\n")
    assert sorted(lines) == ["", *(f"{job}: {rank}: {text}" for rank in (0, 1) for text in "ab")]


@pytest.mark.slow
def test_pgrep_finds_jobs_by_name_or_id_range_and_pkill_cancels_them(flux: Commands) -> None:
    first = flux.id("submit", "--wait", "--job-name=needle-1", "true")
    last = flux.id("submit", "--urgency=hold", "--job-name=needle-2", "true")
    assert flux("pgrep", "needle").out.split() == [last]
    assert flux("pgrep", "-a", "needle").out.split() == [last, first]
    assert flux("pgrep", "-a", "-no", "{name} {status}", f"{first}..{last}", "1$").out == "needle-1 COMPLETED\n"
    assert flux("pgrep", "nosuch").shown == (1, "", "")
    assert flux("pgrep", "(").code == 2
    assert flux("pkill", "--wait", "needle").shown == (0, "", "flux-pkill: INFO: Canceled 1 job\n")
    assert flux("pkill", "needle").code == 1


@pytest.mark.slow
def test_uri_of_a_process(flux: Commands) -> None:
    found = flux("run", "sh", "-c", f"{' '.join(flux.program)} uri pid:$$; exit 0")
    assert found.out.startswith("local://")
    assert "expected a process id" in flux("uri", "pid:x").err
    assert flux("uri", "pid:999999999").code == 1


@pytest.mark.slow
@pytest.mark.since(changes.RESOURCE_JOURNAL)
def test_resource_eventlog_waits_for_an_event_filters_by_rank_and_times_out(flux: Commands) -> None:
    assert flux("resource", "drain", "2", "broken").code == 0
    assert flux("resource", "undrain", "2").code == 0
    waited = flux("resource", "eventlog", "-w", "undrain", "-m", 'idset="2"', "-t", "30s")
    assert waited.code == 0
    assert 'undrain idset="2"' in waited.out.splitlines()[-1]
    events = [json.loads(line) for line in flux("resource", "eventlog", "-f", "json", "-i", "2").out.splitlines()]
    assert {"drain", "undrain"} <= {event["name"] for event in events}
    assert flux("resource", "eventlog", "-w", "nosuch", "-t", "0.1s").code == 1


@pytest.mark.parametrize("words", [("submit",), ("run",), ("job", "attach"), ("jobs",), ("resource", "list")])
def test_help(flux: Commands, words: tuple[str, ...]) -> None:
    result = flux(*words, "--help")
    assert result.code == 0
    assert "--" in result.out + result.err


@pytest.mark.slow
def test_resources_can_be_given_as_a_shape_or_as_json(flux: Commands, tmp_path: Path) -> None:
    """``--resources-shape`` takes RFC 46 syntax and overrides ``-n``. ``--resources-json`` takes RFC 14 JSON."""
    shape = "node=2/slot=2/core"
    assert flux("run", "-n1", f"--resources-shape={shape}", "echo", "x").out == "x\n" * 4
    jobspec = json.loads(flux("submit", "--dry-run", f"--resources-shape={shape}", "true").out)
    for value in (jobspec, jobspec["resources"]):
        (tmp_path / "resources").write_text(json.dumps(value))
        assert flux("run", f"--resources-json={tmp_path}/resources", "echo", "x").out == "x\n" * 4
    failed = flux("run", f"--resources-shape={shape}=", "true")
    error_message = "expected a positive number or a range at position 19"
    assert failed.shown == (1, "", f"flux-run: ERROR: --resources-shape: '{shape}=': {error_message}\n")
