"""`flux modprobe` on an embedded instance whose scripts rc1 and rc3 are its own."""

from __future__ import annotations

import json
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import FluxInstance

pytestmark = pytest.mark.skipif(find_spec("flux") is None, reason="flux-python is not installed")


@pytest.fixture(scope="module")
def instance() -> Iterator[FluxInstance]:
    attributes = {"broker.rc1_path": "flux modprobe rc1", "broker.rc3_path": "flux modprobe rc3"}
    with pytest_flux.start(size=2, broker="embedded", attrs=attributes) as running:
        yield running


def modules(instance: FluxInstance) -> set[str]:
    listed: list[dict[str, str]] = instance.rpc("module.list")["mods"]
    return {module["name"] for module in listed if module["path"] != "builtin"}


def modprobe(instance: FluxInstance, *words: str) -> str:
    return instance.run(["flux", "modprobe", *words], check=True).stdout


def test_rc1_loads_everything(instance: FluxInstance) -> None:
    assert {"cron", "content-sqlite", "job-exec", "job-info", "job-list", "sched-simple"} <= modules(instance)
    assert instance.run(["flux", "run", "-N2", "echo", "hi"], check=True).stdout == "hi\nhi\n"


@pytest.mark.slow
def test_remove_and_load(instance: FluxInstance) -> None:
    before = modules(instance)
    modprobe(instance, "remove", "job-list")
    assert before - modules(instance) == {"job-list"}
    refused = instance.run(["flux", "modprobe", "remove", "kvs"])
    assert (refused.returncode, refused.stderr[:39]) == (1, "flux-modprobe: ERROR: kvs still in use ")
    assert modprobe(instance, "load", "--dry-run", "job-list") == "load job-list\n"
    modprobe(instance, "load", "job-list")
    assert modules(instance) == before
    again = instance.run(["flux", "modprobe", "load", "job-list"], check=True)
    assert again.stderr == "flux-modprobe: INFO: All modules and dependencies are already loaded\n"


@pytest.mark.slow
def test_scripts(instance: FluxInstance, tmp_path: Path) -> None:
    script = tmp_path / "tasks.py"
    script.write_text(
        "from flux.modprobe import task\n"
        "@task('second', after=['first'])\n"
        "def second(context): print('rank', context.rank)\n"
        "@task('first', ranks='0')\n"
        "def first(context): print(context.attr_get('size'))\n"
    )
    assert modprobe(instance, "run", str(script)) == "2\nrank 0\n"
    assert json.loads(modprobe(instance, "run", "--show-deps", str(script))) == {"first": [], "second": ["first"]}


@pytest.mark.slow
def test_show_and_list_dependencies_describe_a_module(instance: FluxInstance) -> None:
    assert json.loads(modprobe(instance, "show", "sched"))["name"] == "sched-simple"
    tree = modprobe(instance, "list-dependencies", "kvs-watch").split()
    names = [word for word in tree if word[0].isalpha()]
    assert names == ["kvs-watch", "kvs", "content", "content-backing", "heartbeat"]
    refused = instance.run(["flux", "modprobe", "show", "-S", "sched", "sched"])
    assert refused.stderr == "flux-modprobe: ERROR: --set-alternative: invalid value 'sched'\n"


@pytest.mark.slow
@pytest.mark.parametrize("words", [("load",), ("run",), ("run", "a.py", "b.py")])
def test_wrong_number_of_arguments(instance: FluxInstance, words: tuple[str, ...]) -> None:
    refused = instance.run(["flux", "modprobe", *words])
    assert refused.returncode == 2
    assert "required" in refused.stderr or "unrecognized arguments: b.py" in refused.stderr
