"""`flux resource` with what it shows from stdin, and queues from a file, as flux-core's own tests run it."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest

from pytest_flux.embedded.commands.flux import main

Capture = pytest.CaptureFixture[str]

R = {
    "version": 1,
    "execution": {
        "R_lite": [{"rank": "0-11", "children": {"core": "0-1"}}],
        "starttime": 0.0,
        "expiration": 0.0,
        "nodelist": ["n[0-11]"],
        "properties": {"fast": "0-3", "slow": "4-11"},
    },
}
QUEUES = {"queues": {"a": {"requires": ["fast"]}, "b": {"requires": ["slow"]}, "all": {}}}


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory with the configuration of queues, and of formats if a test writes it."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_DIRS", str(tmp_path / "none"))
    (tmp_path / "flux").mkdir()
    (tmp_path / "queues.json").write_text(json.dumps(QUEUES))
    return tmp_path


def resource(monkeypatch: pytest.MonkeyPatch, value: object, *words: str) -> int:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(json.dumps(value).encode() if value else b"")))
    return main(["resource", *words, "--from-stdin"])


def test_including_a_host_with_several_ranks_selects_its_first_rank(
    place: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """Several ranks share a host in test instances."""
    cores = [{"rank": "0-2", "children": {"core": "0"}}]
    value = {
        "all": {"version": 1, "execution": {"R_lite": cores, "nodelist": ["a,b,b"], "starttime": 0, "expiration": 0}}
    }
    assert resource(monkeypatch, value, "list", "-i", "b", "-s", "free", "-no", "{ranks} {nodelist}") == 0
    assert capsys.readouterr().out == "1 b\n"


@pytest.mark.parametrize("field", ["ranks", "nodelist"])
def test_a_list_takes_a_width_only_as_text(place, monkeypatch, capsys, field) -> None:
    assert resource(monkeypatch, {"all": R}, "list", "-s", "all", "-no", f"{{{field}!s:>20}}") == 0
    assert len(capsys.readouterr().out) == 21
    assert resource(monkeypatch, {"all": R}, "list", "-s", "all", "-no", f"{{{field}:>20}}") == 1
    assert "convert the field with !s" in capsys.readouterr().err


def test_include_replaces_the_queue_only_in_status(place, monkeypatch, capsys) -> None:
    words = ["-q", "a", "-i", "3-4", "-no", "{ranks}", f"--config-file={place}/queues.json"]
    status = {"R": R, "online": "0-11", "offline": "", "exclude": "", "drain": {}}
    found = []
    monkeypatch.setattr("pytest_flux.findings.forward", found.append)
    assert resource(monkeypatch, status, "status", *words) == resource(monkeypatch, {"all": R}, "list", *words) == 0
    assert capsys.readouterr().out == "3-4\n3\n"
    assert [finding.code for finding in found] == ["flux-pitfall"]


def test_list_cannot_sort_by_ranks(place, monkeypatch) -> None:
    codes = [
        resource(monkeypatch, {"all": R}, "list", "-o", f"sort:{key} {{state}}") for key in ("ranks", "nodelist")
    ]
    assert codes == [1, 0]


def test_status(place: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    status = {
        "R": R,
        "online": "0-10",
        "offline": "11",
        "exclude": "0",
        "drain": {"1-2": {"timestamp": 1, "reason": "x"}},
    }
    form = "{state} {nnodes} {ranks} {nodelist}"
    assert resource(monkeypatch, status, "status", "-no", form) == 0
    # Hosts come by number, not by text.
    assert capsys.readouterr().out == (
        "avail 8 3-10 n[3-10]\navail* 1 11 n11\nexclude 1 0 n0\ndrained 2 1-2 n[1-2]\n"
    )
    queue = ("-q", "a", f"--config-file={place}/queues.json")
    assert resource(monkeypatch, status, "status", "-no", form, *queue) == 0
    assert capsys.readouterr().out == "avail 1 3 n3\nexclude 1 0 n0\ndrained 2 1-2 n[1-2]\n"
    assert resource(monkeypatch, None, "status", "-s", "all", "-no", form) == 0


def test_list(place: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    listed = {"all": R, "allocated": None, "down": None}
    config = f"--config-file={place}/queues.json"
    form = ("-no", "{nnodes} {queue}", "-s", "free")
    assert resource(monkeypatch, listed, "list", *form, config) == 0
    assert capsys.readouterr().out == "4 a,all\n8 b,all\n"
    (place / "flux" / "flux-resource.toml").write_text('[list]\nhidden-queues = ["all"]\n')
    assert resource(monkeypatch, listed, "list", *form, config) == 0
    assert capsys.readouterr().out == "4 a\n8 b\n"
    assert resource(monkeypatch, listed, "list", *form, config, "-q", "all") == 0
    assert capsys.readouterr().out == "12 all\n"
    (place / "flux" / "flux-resource.toml").write_text('[list]\nhidden-queues = "all"\n')
    assert resource(monkeypatch, listed, "list", *form, config) == 1
    assert capsys.readouterr().err.endswith("list.hidden-queues must be a list of strings\n")


def test_a_virtual_queue_has_the_resources_of_its_parent(
    place: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """``flux resource list`` shows a virtual queue only if ``--queue`` names it. An unknown parent is an error."""
    queues = {"a": {"requires": ["fast"]}, "urgent": {"parent": "a"}, "lost": {"parent": "nowhere"}}
    listed, form = {"all": R, "allocated": None, "down": None}, ("-no", "{nnodes} {queue}", "-s", "free")
    config = f"--config-file={place}/queues.json"
    (place / "queues.json").write_text(json.dumps({"queues": {name: queues[name] for name in ("a", "urgent")}}))
    assert resource(monkeypatch, listed, "list", *form, config, "--include=0-3") == 0
    assert resource(monkeypatch, listed, "list", *form, config, "--queue=urgent") == 0
    assert capsys.readouterr().out == "4 a\n4 urgent\n"
    (place / "queues.json").write_text(json.dumps({"queues": queues}))
    assert resource(monkeypatch, listed, "list", *form, config) == 1
    assert capsys.readouterr().err.endswith("queue 'lost': parent queue 'nowhere' is not configured\n")


def test_info_and_set(place: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    listed = {"all": R, "allocated": None, "down": None}
    assert resource(monkeypatch, listed, "info", "-i0", "--no-skip-empty") == 0
    assert capsys.readouterr().out == "1 Nodes, 2 Cores, 0 GPUs\n"
    bare = json.loads(json.dumps(R))
    del bare["execution"]["nodelist"], bare["execution"]["properties"]
    assert resource(monkeypatch, {"all": bare, "allocated": None, "down": None}, "R") == 0
    assert json.loads(capsys.readouterr().out) == bare
