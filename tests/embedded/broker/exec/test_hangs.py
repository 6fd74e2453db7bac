"""Shells that hang, die, or send more than the leading shell takes."""

from __future__ import annotations

import os
import signal
from pathlib import Path

from pytest_flux.client.jobspec import from_command
from tests.embedded.broker.exec.conftest import DEADLINE, Runner


def test_a_shell_that_is_never_ready(runner: Runner, tmp_path: Path) -> None:
    # Nobody reads the second FIFO: the shell that opens it waits.
    os.mkfifo(tmp_path / "1")
    options = {"output": {"stdout": {"path": str(tmp_path / "{{node.id}}")}}}
    jobspec = from_command(["true"], tasks=2, nodes=2, environment=dict(runner.instance.env))
    jobspec["attributes"]["system"]["shell"] = {"options": options}
    jobspec["attributes"]["system"]["exec"] = {"bulkexec": {"barrier-timeout": 0.2}}
    jobid = runner.jobs.submit(jobspec)
    ended = runner.ended(jobid)
    assert [each["note"] for each in ended.exceptions] == ["start barrier timeout waiting for 1/2 nodes (rank 1)"]
    drain = runner.instance.rpc("resource.status")["drain"]
    assert list(drain) == ["1"]
    assert drain["1"]["reason"].endswith("start timeout: possible node hang")
    runner.instance.rpc("resource.undrain", {"targets": "1"})


def test_a_shell_that_cannot_write(runner: Runner, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "1")
    # It is open, but nobody reads what is written: more than a pipe holds, and less than the shell does.
    reader = os.open(tmp_path / "1", os.O_RDONLY | os.O_NONBLOCK)
    runner.instance.rpc("config.load", {"exec": {"shell-exit-timeout": "0.2s"}})
    try:
        options = {"output": {"stdout": {"path": str(tmp_path / "{{node.id}}")}}}
        # Write only after the shell has collected the task: once it is blocked, it cannot report the task's exit.
        script = "(while kill -0 $$ 2>/dev/null; do sleep 0.01; done; head -c 200000 /dev/zero) &"
        ended = runner.run("sh", "-c", script, options=options, tasks=2, nodes=2)
    finally:
        runner.instance.rpc("config.load", {})
        os.close(reader)
    (exception,) = ended.exceptions
    assert exception["note"].startswith("job shells still active on ")
    assert exception["note"].endswith(" (rank 1) 0.2s after leader shell exit")
    assert ended.status == 1 << 8


def test_the_leading_shell_is_killed(runner: Runner, tmp_path: Path) -> None:
    # By then, the other task has begun, too.
    started = "flux job wait-event -qp exec $FLUX_JOB_ID shell.start"
    # The other task goes on for ever.
    script = f"test $FLUX_TASK_RANK = 0 && {started} && echo $$ >{tmp_path}/pid && kill -9 $PPID; exec sleep inf"
    ended = runner.run("sh", "-c", script, options={"exit-timeout": "none"}, tasks=2, nodes=2)
    # The task has outlived its shell.
    os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
    host = runner.instance.getattr("hostname")
    assert [each["note"] for each in ended.exceptions] == [f"shell rank 0 (on {host}): Killed"]
    gone = next(event["context"] for event in ended.exec if event["name"] == "shell-exit")
    assert gone == {"rank": 0, "wait_status": 9, "active_ranks": "1"}
    assert "shell.task-exit" not in [event["name"] for event in ended.exec]
    assert ended.status == 128 + signal.SIGTERM << 8


def test_marks_of_output(runner: Runner) -> None:
    options = {"output": {"client": {"lwm": 1, "hwm": 10}}, "verbose": 1}
    ended = runner.run("seq", "1000", options=options, tasks=2, nodes=2)
    numbers = "".join(f"{number}\n" for number in range(1, 1001))
    assert ended.text(rank="0") == ended.text(rank="1") == numbers
    assert {"flow control stop", "flow control start"} <= set(ended.messages)
    wrong = runner.run("true", options={"output": {"client": {"lwm": 2, "hwm": 2}}})
    assert "invalid client.lwm and/or client.hwm specified" in wrong.messages


def test_invalid_signals_are_logged_and_ignored(runner: Runner) -> None:
    jobid = runner.submit("sleep", "inf")
    runner.jobs.wait_event(jobid, "shell.start", path="guest.exec.eventlog", timeout=DEADLINE)
    for payload in ({}, {"signum": 199}):
        runner.instance.client.publish(f"shell-{jobid}.kill", payload)
    runner.jobs.cancel(jobid)
    messages = runner.ended(jobid).messages
    assert messages == ["kill: ignoring malformed event", "kill task 0: signal 199: Invalid argument"]


def test_process_table(runner: Runner) -> None:
    jobid = runner.submit("sleep", "inf", tasks=2, nodes=2)
    # At shell.init, a process may not have executed its program yet.
    runner.jobs.wait_event(jobid, "shell.start", path="guest.exec.eventlog", timeout=DEADLINE)
    init = next(event for event in runner.log(jobid, "guest.exec.eventlog") if event["name"] == "shell.init")
    table = runner.instance.rpc(init["context"]["service"] + ".proctable", rank=init["context"]["leader-rank"])
    assert (table["ids"], table["ranks"], table["executables"]) == ([0, 1], [0, 1], ["sleep", "sleep"])
    first, more = table["pids"]
    for pid in (first, first + more):
        assert Path(f"/proc/{pid}/comm").read_text() == "sleep\n"
    runner.jobs.cancel(jobid)
    runner.ended(jobid)
