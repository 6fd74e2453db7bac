"""`flux config`."""

from __future__ import annotations

import pytest

from pytest_flux.embedded.commands.flux import main
from tests.client.scripted_broker import ScriptedBroker

Capture = pytest.CaptureFixture[str]
CONFIG = {"kvs": {"period": "2m", "n": 5, "x": 1.5, "on": True, "list": [1, "é"]}, "empty": {}}


@pytest.mark.parametrize(
    ("words", "output"),
    [
        ([], '{"kvs":{"period":"2m","n":5,"x":1.5,"on":true,"list":[1,"é"]},"empty":{}}'),
        (["kvs.period"], "2m"),
        (["-t", "fsd", "kvs.period"], "2m"),
        (["-t", "fsd-integer", "kvs.period"], "120"),
        (["-t", "FSD-real", "kvs.period"], "120.000000"),
        (["-t", "boolean", "kvs.on"], "true"),
        (["-t", "integer", "kvs.n"], "5"),
        (["-t", "real", "kvs.x"], "1.5"),
        (["-t", "array", "kvs.list"], '[1,"é"]'),
        (["-t", "object", "empty"], "{}"),
        (["-d", "7", "kvs.nosuch"], "7"),
    ],
)
def test_config_get(bed: ScriptedBroker, words: list[str], output: str, capsys: Capture) -> None:
    bed.on("config.get", CONFIG)
    assert main(["config", "get", *words]) == 0
    assert capsys.readouterr().out == output + "\n"


@pytest.mark.parametrize(
    ("words", "error_message"),
    [
        (["nosuch"], "nosuch is not set"),
        (["kvs.n.deeper"], "kvs.n.deeper is not set"),
        (["kvs..n"], "kvs..n: Invalid argument"),
        (["-t", "bad"], "Unknown type: bad"),
        (["-t", "string"], "value does not have the requested type"),
        (["-t", "integer", "kvs.on"], "kvs.on does not have the requested type"),
        (["-t", "fsd", "kvs.n"], "kvs.n does not have the requested type"),
        (["-c", "/no-such-path"], "stat: /no-such-path: No such file or directory"),
    ],
)
def test_config_get_that_fails(bed: ScriptedBroker, words: list[str], error_message: str, capsys: Capture) -> None:
    bed.on("config.get", CONFIG)
    assert main(["config", "get", *words]) == 1
    assert capsys.readouterr().err == f"flux-config: {error_message}\n"


def test_config_get_quietly(bed: ScriptedBroker, capsys: Capture) -> None:
    bed.on("config.get", CONFIG)
    assert main(["config", "get", "-q", "nosuch"]) == 1
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        ("integer", "0x10", 16),
        ("real", "1e30", 1e30),
        ("integer", str(-(2**63)), -(2**63)),
        ("boolean", "false", False),
    ],
)
def test_config_set(bed: ScriptedBroker, kind: str, text: str, value: object) -> None:
    bed.on("config.get", CONFIG)
    bed.on("config.load", {})
    assert main(["config", "set", "-t", kind, "--", "kvs.new", text]) == 0
    assert bed.received[-1].json() == {**CONFIG, "kvs": {**CONFIG["kvs"], "new": value}}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["integer", "real"])
@pytest.mark.parametrize("text", ["", "x", "nan", "inf", "1_000", "1" + "0" * 400])
def test_config_set_what_is_no_number(bed: ScriptedBroker, kind: str, text: str, capsys: Capture) -> None:
    bed.on("config.get", CONFIG)
    assert main(["config", "set", "-t", kind, "kvs.n", text]) == 1
    assert capsys.readouterr().err == f"flux-config: Error parsing {kind} value\n"


def test_config_reload(bed: ScriptedBroker, capsys: Capture) -> None:
    assert main(["config", "reload"]) == 1
    assert capsys.readouterr().err == ("flux-config: reload: No service matching config.reload is registered\n")
    bed.on("config.reload", {})
    assert main(["config", "reload"]) == 0
    bed.attributes["rank"] = "1"
    bed.requests.clear()
    assert main(["config", "reload", "--follower-noop"]) == 0
    assert "config.reload" not in bed.requests


def test_infinite_duration_is_not_an_integer(bed: ScriptedBroker, capsys: Capture) -> None:
    bed.on("config.get", {"period": "inf"})
    assert main(["config", "get", "--type=fsd-integer", "period"]) == 1
    assert "period is 'inf', which is not an integer: use --type=fsd-real" in capsys.readouterr().err
