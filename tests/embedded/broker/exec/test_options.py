"""Options of the job shell that make no sense, or that only flux-core has: what jobs say of them. Seen with 0.88."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux.client.jobspec import from_command
from pytest_flux.embedded.broker.exec.options import ShellFailure, check_options, input_limit, signal_options
from pytest_flux.embedded.broker.exec.terminal import terminal_options
from pytest_flux.environment import site_environ
from tests.embedded.broker.exec.conftest import DEADLINE, Runner
from tests.findings.support import recorded

_NO_FILE = "shell_init: No such file or directory"


@pytest.mark.parametrize(
    ("options", "messages"),
    [
        (
            {"input": {"limit": "x"}},
            [
                "Invalid KVS input.limit=x",
                "failed to initialize input ctx",
                "plugin 'input.service': shell.init failed",
                _NO_FILE,
            ],
        ),
        (
            {"input": {"stdin": {"type": "foo"}}},
            ["input.stdin.type=foo invalid", "plugin 'input.service': shell.init failed", _NO_FILE],
        ),
        (
            {"input": {"stdin": {"type": 42}}},
            [
                "shell_getopt: unpack error: Expected string, got integer",
                "plugin 'input.service': shell.init failed",
                _NO_FILE,
            ],
        ),
        (
            {"output": {"stdout": {"type": 42}}},
            [
                "shell_getopt: unpack error: Expected string, got integer",
                "failed to read stdout output options",
                "plugin 'output': shell.init failed",
                _NO_FILE,
            ],
        ),
        (
            {"output": {"limit": "x"}},
            ["Invalid KVS output.limit=x", "plugin 'output': shell.init failed", _NO_FILE],
        ),
        (
            {"rexec-shutdown-timeout": "x"},
            [
                "failed to parse rexec-shutdown-timeout: Invalid argument",
                "plugin 'rexec': shell.init failed",
                "shell_init",
            ],
        ),
        (
            {"pmi-simple": {"foo": 3}},
            [
                "option error: 1 object item(s) left unpacked: foo",
                "plugin 'pmi-simple': shell.init failed",
                _NO_FILE,
            ],
        ),
        (
            {"pmi-simple": {"exchange": {"k": "x"}}},
            ["option error: Expected integer, got string", "plugin 'pmi-simple': shell.init failed", _NO_FILE],
        ),
        (
            {"pmi": {"badopt": 1}},
            ["pmi shell option must be a string", "plugin 'pmi-simple': shell.init failed", _NO_FILE],
        ),
        (
            {"rlimit": {"nope": 77, "nofile": "abc", "core": 0, "CPU": 1}},
            [
                "invalid shell option rlimit.nope=77",
                'invalid shell option rlimit.nofile="abc"',
                "invalid shell option rlimit.CPU=1",
                "plugin 'rlimit': shell.init failed",
                _NO_FILE,
            ],
        ),
        (
            {"exit-timeout": "x"},
            [
                "exit-timeout is not a valid Flux Standard Duration",
                "plugin 'task-exit': shell.init failed",
                _NO_FILE,
            ],
        ),
        (
            {"input": {"stdin": {"type": "file"}}},
            ["path for stdin file input not specified", "plugin 'input.file': shell.init failed", _NO_FILE],
        ),
        (
            {"sysmon": {"period": "x"}},
            ["sysmon.period is not a valid FSD", "plugin 'sysmon': shell.init failed", "shell_init"],
        ),
        (
            {"stage-in": {"names": "x"}},
            [
                "could not lookup archive.x in primary KVS namespace: No such file or directory",
                "plugin 'stage-in': shell.init failed",
                _NO_FILE,
            ],
        ),
        *(
            (
                {"output": {"stdout": {"type": "file", "path": path}}},
                [f"open: {path}: {reason}", "plugin 'output': shell.init failed", _NO_FILE],
            )
            for path, reason in (
                ("/", "Is a directory"),
                ("", "No such file or directory"),
                ("/dev/null/x", "Not a directory"),
            )
        ),
        (
            {"verbose": "x"},
            [
                "shell_getopt: unpack error: Expected integer, got string",
                "failed to parse attributes.system.shell.verbose",
            ],
        ),
        (
            {"nosetpgrp": "x"},
            [
                "shell_getopt: unpack error: Expected integer, got string",
                "failed to parse attributes.system.shell.nosetpgrp",
            ],
        ),
        (
            {"output": {"stderr": {"label": "x"}}},
            [
                "shell_getopt: unpack error: Expected true or false, got string",
                "failed to read stderr output options",
                "plugin 'output': shell.init failed",
                _NO_FILE,
            ],
        ),
        (
            {"output": {"batch-timeout": "x"}},
            [
                "shell_getopt: unpack error: Expected real or integer, got string",
                "invalid output.batch-timeout option",
                "plugin 'output': shell.init failed",
                _NO_FILE,
            ],
        ),
        (
            {"taskmap": {"scheme": "hostfile", "value": "/no-such-path"}},
            [
                "failed to open hostfile: /no-such-path: No such file or directory",
                "failed to get hostlists from file and R",
                "plugin 'taskmap.hostfile': taskmap.hostfile failed",
                "taskmap.hostfile failed",
                "shell_taskmap",
            ],
        ),
    ],
)
def test_invalid_shell_options_fail_the_job(runner: Runner, options: dict[str, Any], messages: list[str]) -> None:
    ended = runner.run("true", options=options)
    assert ended.messages == messages
    assert [exception["note"] for exception in ended.exceptions] == messages[-1:]
    assert ended.status == 1 << 8


@pytest.mark.parametrize("options", [{"hwloc": {"xmlfile": 1}}, {"userrc": "rc.lua"}])
def test_what_only_flux_core_can_do(options: dict[str, Any]) -> None:
    with pytest.raises(ShellFailure, match="needs flux-core"):
        check_options(options, 1)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"mpi": "intel", "pmi": "foo", "nosuchoption": 1, "hwloc": {"restrict": 1}, "verbose": 2},
        {"input": {"stdin": {"type": "service"}, "limit": "5K"}, "output": {"mode": "foo"}},
        {"rexec-shutdown-timeout": "1s", "pmi-simple": {"nomap": 1, "kvs": "exchange", "exchange": {"k": 0}}},
    ],
)
def test_what_is_accepted(options: dict[str, Any]) -> None:
    assert check_options(options, 1) == []


def test_the_native_kvs_of_pmi_needs_an_old_release(monkeypatch: pytest.MonkeyPatch) -> None:
    options = {"pmi-simple": {"kvs": "native"}}
    with pytest.raises(ShellFailure) as raised:
        check_options(options, 1)
    assert raised.value.messages[0][1] == "Unknown kvs implementation native"
    monkeypatch.setenv(site_environ.VERSION, "0.70.0")
    assert check_options(options, 1) == []


def test_a_terminal_that_nobody_reads_is_refused() -> None:
    with pytest.raises(ShellFailure, match=r"needs pty\.interactive"):
        terminal_options({"pty": {"capture": 0}})
    assert terminal_options({"pty": {"capture": 0, "ranks": 1}}).ranks == {1}
    assert terminal_options({"pty": {"capture": 0, "interactive": 1}}).interactive


@pytest.mark.parametrize("name", ["input", "output"])
def test_a_negative_batch_timeout_is_refused(name: str) -> None:
    with pytest.raises(ShellFailure):
        check_options({name: {"batch-timeout": -1}}, 1)


@pytest.mark.parametrize(
    ("options", "name", "nodes", "status"),
    [
        ({"verbose": 1}, "out", 2, signal.SIGSEGV),
        ({"sysmon": 0}, "out", 2, signal.SIGSEGV),
        ({"verbose": 1}, "out.{{node.id}}", 2, 0),
        ({"verbose": 1}, "out", 1, 0),
        ({}, "out", 2, 0),
    ],
)
def test_a_last_message_for_a_shared_file_crashes_the_shell(runner, tmp_path, options, name, nodes, status):
    output = {"stdout": {"type": "file", "path": f"{tmp_path}/{name}"}}
    assert runner.run("true", options={**options, "output": output}, tasks=nodes, nodes=nodes).status == status


@pytest.mark.slow
def test_the_shell_of_an_older_release_does_not_crash(tmp_path):
    with pytest_flux.start(2, broker="embedded", conf={"pytest-flux": {"flux-version": "0.82.0"}}) as flux:
        assert flux.run("flux run -N2 -o verbose --output=out true", cwd=tmp_path).returncode == 0


@pytest.mark.slow
def test_the_streams_of_an_older_release_are_independent(tmp_path):
    with pytest_flux.start(2, broker="embedded", conf={"pytest-flux": {"flux-version": "0.70.0"}}) as flux:
        flux.run("flux run -N2 -o output.stderr.type=kvs --output={{node.id}} true", cwd=tmp_path, check=True)
        flux.run("flux run -o output.stderr.label=true --output=out sh -c 'echo e >&2'", cwd=tmp_path, check=True)
    assert (tmp_path / "out").read_text() == "0: e\n"


@pytest.mark.slow
def test_an_interactive_terminal_on_a_later_node_is_explained():
    with recorded() as found, pytest_flux.start(2, broker="embedded") as flux:
        for taskmap in ("0;1", "1;0"):
            submit = f"flux submit -N2 -o pty.interactive '--taskmap=manual:{taskmap}' true"
            flux.run(f"flux job wait-event -p exec $({submit}) shell.start && flux cancel --all", check=True)
    assert sum("pty.interactive never finishes" in finding.fact for finding in found) == 1


@pytest.mark.parametrize(("name", "fails"), [("out", False), ("out.{{node.id}}", True)])
def test_errors_in_the_kvs_need_a_shared_output_file(runner, tmp_path, name, fails):
    output = {"stdout": {"type": "file", "path": f"{tmp_path}/{name}"}, "stderr": {"type": "kvs"}}
    assert bool(runner.run("true", options={"output": output}, tasks=2, nodes=2).status) == fails


def test_streams_in_one_file_have_the_label_of_the_first(runner, tmp_path):
    output = {"stdout": {"type": "file", "path": f"{tmp_path}/out", "label": True}, "stderr": {"label": False}}
    runner.run("sh", "-c", "echo error >&2", options={"output": output})
    assert (tmp_path / "out").read_text() == "0: error\n"


def test_a_fanout_that_is_too_large(runner: Runner) -> None:
    ended = runner.run("true", options={"pmi-simple": {"exchange": {"k": 3}}})
    assert ended.messages == ["requested exchange fanout too large, using k=1"]
    ended = runner.run("true", options={"pmi-simple": {"exchange": {"k": 1}}}, tasks=2, nodes=2)
    assert ended.messages == ["using k=1"]
    ended = runner.run("true", options={"pmi-simple": {"kvs": "foo"}})
    assert ended.messages[0] == "Unknown kvs implementation foo"


def test_trace_of_pmi(runner: Runner) -> None:
    script = "exec 0<&$PMI_FD 1>&$PMI_FD; echo cmd=init pmi_version=1 pmi_subversion=1; read answer"
    ended = runner.run("bash", "-c", script, options={"verbose": 2})
    traced = [message for message in ended.messages if message.startswith("0: ")]
    assert traced[0] == "0: C: cmd=init pmi_version=1 pmi_subversion=1"
    assert traced[1].startswith("0: S: cmd=response_to_init ")


@pytest.mark.parametrize("value", [{"signum": {}}, {"signum": []}, {"signum": 1e9}, {"timeleft": "x"}, "x"])
def test_signals_of_any_type(value: object) -> None:
    with pytest.raises(ShellFailure):
        signal_options({"signal": value})


@pytest.mark.parametrize("signum", [signal.SIGRTMIN + 1, 99] if hasattr(signal, "SIGRTMIN") else [99])
def test_a_signal_without_a_name(runner: Runner, signum: int) -> None:
    ended = runner.run("true", options={"signal": {"signum": signum}})
    assert ended.messages == ["job has no expiration, (null) will not be sent"]
    assert ended.status == 0


def test_the_limit_of_input(runner: Runner) -> None:
    assert input_limit({"input": {"limit": "1k"}}) == (1024, "1k")
    jobid = runner.submit("cat", options={"input": {"limit": 5}})
    init = runner.jobs.wait_event(jobid, "shell.init", "guest.exec.eventlog", timeout=DEADLINE)
    client = runner.instance.client
    topic = f"{init['context']['service']}.stdin"
    client.rpc(topic, {"stream": "stdin", "rank": "all", "data": "hello world", "eof": True}, nodeid=0).get(DEADLINE)
    ended = runner.ended(jobid)
    assert ended.messages[-1].startswith("stdin exceeds 5 limit. Try file input")
    assert ended.status == 1 << 8


def test_verbose_shells(runner: Runner) -> None:
    ended = runner.run("sh", "-c", "exit 3", options={"verbose": 1})
    assert ended.messages == [
        "simple wire protocol is enabled",
        "input batch timeout = 0.500s",
        "task 0 complete status=3",
        "all shells report tasks complete",
        "exit 3",
    ]


@pytest.mark.parametrize(("method", "key"), [("bulk-exec", "bulkexec"), ("bgexec", "bgexec")])
def test_a_mock_exception(runner: Runner, method: str, key: str) -> None:
    runner.instance.rpc("config.load", {"exec": {"method": method}})
    notes = {}
    for phase in ("init", "starting", "foo"):
        jobspec = from_command(["true"], environment={"PATH": os.defpath})
        jobspec["attributes"]["system"]["exec"] = {key: {"mock_exception": phase}}
        jobid = runner.jobs.submit(jobspec)
        runner.jobs.wait_event(jobid, "clean", timeout=DEADLINE)
        events = runner.log(jobid, "eventlog")
        notes[phase] = [event["context"]["note"] for event in events if event["name"] == "exception"]
    # RFC 50: a job is recoverable when all of its tasks run.
    found = any(event["name"] == "recoverable" for event in runner.log(jobid, "guest.exec.eventlog"))
    assert found == (method == "bgexec")
    runner.instance.rpc("config.load", {})
    mocked = {phase: [f"mock {phase} exception generated"] for phase in ("init", "starting")}
    assert notes == {**mocked, "foo": []}


def test_unknown_options_of_the_method(runner: Runner) -> None:
    jobspec = from_command(["true"], environment={"PATH": os.defpath})
    jobspec["attributes"]["system"]["exec"] = {"bulkexec": {"odd": 1}}
    jobid = runner.jobs.submit(jobspec)
    note = runner.jobs.wait_event(jobid, "exception", timeout=DEADLINE)["context"]["note"]
    assert note == ("job start failure: failed to unpack system.exec.bulkexec: 1 object item(s) left unpacked: odd")


def test_tasks_by_a_file_of_hosts(runner: Runner, tmp_path: Path) -> None:
    host = runner.instance.getattr("hostname")
    hosts = tmp_path / "hosts"
    hosts.write_text(f"{host}\n\n{host}\n")
    options = {"taskmap": {"scheme": "hostfile", "value": str(hosts)}}
    assert runner.run("echo", "ok", tasks=2, options=options).text() == "ok\nok\n"
    hosts.write_text("otherhost\n")
    text = f"failed to map tasks with hostfile:{hosts}: host otherhost not found in job nodelist"
    assert runner.run("true", options=options).messages[0] == text


def test_too_many_tasks_fail_the_job() -> None:
    jobspec = from_command(["true"], environment={"PATH": os.defpath})
    jobspec["tasks"][0]["count"] = {"total": 1 << 62}
    runner = Runner(pytest_flux.start(broker="embedded"))
    ended = runner.ended(runner.jobs.submit(jobspec))
    with pytest.raises(pytest_flux.InstanceError, match="a limit of pytest-flux, not of Flux, ended job"):
        runner.instance.stop()
    assert ended.status == 1 << 8
    assert ended.exceptions[0]["note"] == f"tasks of a job: {1 << 62} exceeds the limit of 16384"


def test_what_is_logged_and_ignored(runner: Runner, tmp_path: Path) -> None:
    path = str(tmp_path / "out")
    output = {"mode": "foo", "stdout": {"path": path}, "stderr": {"buffer": {"type": "bar"}}}
    ended = runner.run("true", options={"output": output, "cpu-affinity": 1, "gpu-affinity": [1]})
    assert ended.status == 0
    assert ended.messages == [
        "ignoring invalid output.mode=foo",
        "invalid buffer type specified: bar",
    ]
    assert Path(path).read_text().splitlines() == [
        "flux-shell[0]:  WARN: cpu-affinity: cpu-affinity: invalid option: on",
        "flux-shell[0]:  WARN: gpu-affinity: Failed to get gpu-affinity shell option, ignoring",
    ]


def test_output_that_is_truncated(runner: Runner) -> None:
    ended = runner.run("echo", "0123456789", options={"output": {"limit": 5}})
    assert ended.messages == ["stdout will be truncated, 5 limit exceeded", "stdout: 6 of 11 bytes truncated"]


def test_input_from_a_file_is_logged(runner: Runner, tmp_path: Path) -> None:
    (tmp_path / "in").write_text("x")
    path = str(tmp_path / "in")
    ended = runner.run("cat", options={"input": {"stdin": {"type": "file", "path": path}}})
    redirects = [event["context"] for event in runner.log(ended.id, "guest.input") if event["name"] == "redirect"]
    assert redirects == [{"stream": "stdin", "rank": "all", "path": path}]
