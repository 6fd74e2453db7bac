"""`flux R` and `flux hostlist`, as recorded from flux-core 0.88, and the hosts of an instance and its jobs."""

from __future__ import annotations

import io
import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from pytest_flux import flux_instance
from pytest_flux.client.jobspec import from_command
from pytest_flux.embedded.commands import flux
from pytest_flux.instance.flux_instance import FluxInstance
from tests.client.scripted_broker import ScriptedBroker
from tests.protocol.inputs import TOPOLOGY

DEADLINE = 60.0
RECORDED: list[dict[str, Any]] = json.loads(
    (Path(__file__).parent.parent / "data/resource_sets.json").read_text(encoding="utf-8")
)

Capture = pytest.CaptureFixture[str]

instance = flux_instance(size=2, broker="embedded", hosts="fake[0-1]", scope="module")


def _run(arguments: Sequence[str], text: str, monkeypatch: pytest.MonkeyPatch) -> int:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    return flux.main(list(arguments))


@pytest.mark.parametrize("case", RECORDED, ids=lambda case: " ".join(case["command"]))
def test_recorded(case: dict[str, Any], capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    status = _run(case["command"], case["input"], monkeypatch)
    written = capsys.readouterr()
    assert (written.out, written.err, status) == (case["output"], case["error"], case["status"])


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (["-e", "-c"], "argument -c/--count: not allowed with argument -e/--expand"),
        (["-i", "-m"], "argument -m/--minus: not allowed with argument -i/--intersect"),
        (["-L", "x"], "argument -L/--limit: invalid int value: 'x'"),
        (["--bogus"], "unrecognized arguments: --bogus"),
    ],
)
def test_options_that_make_no_sense(
    options: list[str], error: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert _run(["hostlist", *options], "a", monkeypatch) == 2
    assert capsys.readouterr().err.endswith(f"flux-hostlist: error: {error}\n")


def test_encode_rejects_an_invalid_character_in_a_property(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise ``flux R encode`` would produce a resource set that ``flux R decode`` rejects."""
    assert _run(["R", "encode", "-p", "f^o:0"], "", monkeypatch) == 1
    assert capsys.readouterr().err == (
        "flux-R: failed to assign properties: invalid character '^' in property \"f^o\"\n"
    )


def test_a_queue_that_excludes_a_property(capsys: Capture, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    assert _run(["R", "encode", "-Hn[0-2]", "-pgpu:1"], "", monkeypatch) == 0
    status = json.dumps({"all": json.loads(capsys.readouterr().out)})
    config = tmp_path / "config.json"
    config.write_text('{"queues": {"cpu": {"requires": ["^gpu"]}}}')
    command = ["resource", "list", "--from-stdin", f"--config-file={config}", "-qcpu", "-sall", "-no{nodelist}"]
    assert _run(command, status, monkeypatch) == 0
    assert capsys.readouterr().out == "n[0,2]\n"


def test_reranking_ranks_that_share_a_host(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    assert _run(["R", "encode", "-Ha,a,b", "-px:1"], "", monkeypatch) == 0
    written = capsys.readouterr().out
    assert _run(["R", "rerank", "a,b,a"], written, monkeypatch) == 0
    execution = json.loads(capsys.readouterr().out)["execution"]
    assert (execution["nodelist"], execution["properties"]) == (["a,b,a"], {"x": "2"})
    assert _run(["R", "rerank", "a,b,c"], written, monkeypatch) == 1
    assert capsys.readouterr().err == "flux-R: failed to find one or more provided hosts in R\n"


def test_the_set_of_this_machine(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    assert _run(["R", "encode", "--local"], "", monkeypatch) == 0
    assert json.loads(capsys.readouterr().out)["execution"]["R_lite"][0]["children"]["core"].startswith("0")


def test_the_set_of_a_topology(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    assert _run(["R", "encode", "--xml=-", "-r0-1", "-Hn[0-1]"], TOPOLOGY, monkeypatch) == 0
    written = capsys.readouterr().out
    assert _run(["R", "decode", "--short"], written, monkeypatch) == 0
    assert capsys.readouterr().out == "rank[0-1]/core[0-2],gpu[0-2]\n"
    assert _run(["R", "encode", "--xml=-"], "<topology/>", monkeypatch) == 1
    assert capsys.readouterr().err == "flux-R: invalid hwloc topology\n"


def test_the_set_of_a_configuration(capsys: Capture, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    path = tmp_path / "c.toml"
    path.write_text('[resource]\nconfig = [{hosts = "a[0-1]", cores = "0-1", properties = ["p"]}]\n')
    assert _run(["R", "parse-config", str(path)], "", monkeypatch) == 0
    assert json.loads(capsys.readouterr().out)["execution"]["properties"] == {"p": "0-1"}
    assert _run(["R", "parse-config", "/none"], "", monkeypatch) == 1
    assert capsys.readouterr().err == "flux-R: flux_conf_parse: stat: /none: No such file or directory\n"


def test_hosts_of_an_instance(instance: FluxInstance, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLUX_URI", instance.uri)
    monkeypatch.delenv("FLUX_JOB_ID", raising=False)
    jobs = instance.client.jobs
    job_id = jobs.submit(from_command(["true"], nodes=2, tasks=2))
    jobs.result(job_id, timeout=DEADLINE)
    for arguments, hosts in (
        (["instance"], "fake[0-1]"),
        (["-l"], "fake[0-1]"),
        (["-c", "avail"], "2"),
        ([str(job_id)], "fake[0-1]"),
        (["-f", "f1", "foo2"], "f1,foo2"),
    ):
        assert _run(["hostlist", *arguments], "", monkeypatch) == 0
        assert capsys.readouterr().out == f"{hosts}\n"
    instance.rpc("resource.drain", {"targets": "1"})
    assert _run(["hostlist", "avail"], "", monkeypatch) == 0
    assert capsys.readouterr().out == "fake0\n"
    instance.rpc("resource.undrain", {"targets": "1"})
    assert _run(["hostlist", "f1"], "", monkeypatch) == 1
    assert capsys.readouterr().err == "flux-hostlist: ERROR: job f1 not found\n"
    monkeypatch.setenv("FLUX_JOB_ID", str(job_id))
    assert _run(["hostlist", "-le"], "", monkeypatch) == 0
    assert capsys.readouterr().out == "fake0 fake1\n"


def test_a_configuration_is_loaded(instance: FluxInstance, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLUX_URI", instance.uri)
    assert _run(["config", "load"], '{"queues": {"batch": {}}}', monkeypatch) == 0
    assert instance.rpc("job-manager.queue-list")["queues"] == ["batch"]
    assert _run(["config", "load"], '{"queues": 1}', monkeypatch) == 1
    text = "load: error updating job-manager: error parsing [queues] config table: not a table"
    assert capsys.readouterr().err == f"flux-config: {text}\n"
    assert _run(["config", "load"], "{}", monkeypatch) == 0


@pytest.mark.slow
def test_flux_r_commands_preserve_the_scheduling_key(tmp_path: Path) -> None:
    """Fluxion stores its resource graph under that key."""
    (tmp_path / "graph.json").write_text('{"graph": 1}')
    config = f'[resource]\nscheduling = "{tmp_path}/graph.json"\n[[resource.config]]\nhosts = "a"\ncores = "0-1"\n'
    (tmp_path / "resource.toml").write_text(config)
    flux = [sys.executable, "-m", "pytest_flux.embedded.commands.flux", "R"]
    text = subprocess.run([*flux, "parse-config", str(tmp_path)], capture_output=True, text=True, check=True).stdout
    for command in (["remap"], ["set-property", "x:0"], ["decode"]):
        text = subprocess.run([*flux, *command], input=text, capture_output=True, text=True, check=True).stdout
        assert json.loads(text)["scheduling"] == {"graph": 1}, command


def test_a_property_is_added_to_more_ranks(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    assert _run(["R", "encode", "-r0-2", "-p", "fast:0"], "", monkeypatch) == 0
    assert _run(["R", "set-property", "fast:1"], capsys.readouterr().out, monkeypatch) == 0
    assert _run(["R", "decode", "-r", "-p", "fast,"], capsys.readouterr().out, monkeypatch) == 0
    assert capsys.readouterr().out == "0-1\n"


@pytest.mark.parametrize(("command", "core"), [(["remap"], "0"), (["rerank", "a"], "2")])
def test_new_ranks_keep_gpus_and_times(
    command: list[str], core: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    rest = {"nodelist": ["a"], "starttime": 5.0, "expiration": 9.0}
    old = {"version": 1, "execution": {"R_lite": [{"rank": "3", "children": {"core": "2", "gpu": "1"}}], **rest}}
    assert _run(["R", *command], json.dumps(old), monkeypatch) == 0
    new = json.loads(capsys.readouterr().out)["execution"]
    assert new == {"R_lite": [{"rank": "0", "children": {"core": core, "gpu": "1"}}], **rest}


def test_available_hosts(bed: ScriptedBroker, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    bed.on("resource.status", {"offline": "", "exclude": "0", "drain": {}, "torpid": "3"})
    bed.on("job-list.list-id", {"job": {"ranks": "2-3", "nodelist": "node[2-3]"}})
    monkeypatch.delenv("FLUX_JOB_ID", raising=False)
    assert _run(["hostlist", "avail"], "", monkeypatch) == 0
    monkeypatch.setenv("FLUX_JOB_ID", "7")
    assert _run(["hostlist", "avail"], "", monkeypatch) == 1
    output = capsys.readouterr()
    assert output.out == "node[1-2]\n"
    assert "Hostlist index out of range" in output.err


def test_an_empty_list_to_find_is_ignored(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    assert _run(["hostlist", "--find=", "a[1-3]"], "", monkeypatch) == 0
    assert capsys.readouterr().out == "a[1-3]\n"


def test_a_date_in_a_configuration(bed: ScriptedBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    bed.on("config.load", {})
    assert _run(["config", "load"], "since = 1979-05-27T07:32:00Z", monkeypatch) == 0
    assert bed.received[-1].json() == {"since": {"iso-8601-ts": "1979-05-27T07:32:00Z"}}
