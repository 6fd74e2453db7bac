"""The files of a site are outside input: a short one must not take much time or memory."""

import json
import os

import pytest

from pytest_flux.embedded.broker.resource.config import decode_config
from pytest_flux.launcher.cluster import cluster_config, files, mistakes
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol import limits, resource_set
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_CONFIG_DEPTH, MAX_SITE_DOCUMENTS

FEW = '[[resource.config]]\nhosts = "n[1-4]"\ncores = "0-3"\n'
MANY = {"hosts": "n[1-100000]", "cores": "0-3"}
PROPERTIES = [f"p{number}" for number in range(2000)]


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read(*texts):
        names = [f"site{number}" for number in range(len(texts))]
        for name, text in zip(names, texts, strict=True):
            (tmp_path / name).write_text(text)
        return cluster_config(names)

    return read


@pytest.mark.parametrize(
    ("entries", "message"),
    [
        ([{**MANY, "properties": PROPERTIES}], r"config\[0\]: hosts times properties: 200000000 exceeds the limit"),
        ([{**MANY, "properties": [name]} for name in PROPERTIES], r"config\[10\]: hosts times properties"),
        ([MANY] * 2000, r"config\[20\]: hosts in all entries: 2100000 exceeds the limit"),
        ([MANY, {"hosts": "x[1-200000]"}], r"config\[1\]: hosts: 200000 exceeds the limit"),
    ],
)
def test_entries_are_bounded_before_any_is_expanded(entries, message, monkeypatch):
    monkeypatch.delattr(resource_set, "expand")
    with pytest.raises(ProtocolError, match=message):
        resource_set.resources_from_config(entries)


def test_properties_of_fake_nodes_are_bounded():
    with pytest.raises(ProtocolError, match="nodes times properties: 2000000 exceeds the limit"):
        decode_config({"fake-resources": {"nnodes": 1000, "properties": PROPERTIES}})


def test_a_property_for_each_node():
    entries = [{"hosts": f"n{rank}", "cores": "0", "properties": [f"p{rank}", "all"]} for rank in range(40)]
    resources = resource_set.resources_from_config(entries)
    assert [resources.properties_of(rank) for rank in (7, 40)] == [{"p7", "all"}, set()]
    assert resources.select([1, 2]).properties == {"p1": {1}, "p2": {2}, "all": {1, 2}}


@pytest.mark.parametrize(
    "nested",
    [
        lambda depth: '{"mine":' * (depth + 1) + "1" + "}" * (depth + 1),
        lambda depth: f"mine = {'[' * depth}{']' * depth}",
        lambda depth: f"mine{'.a' * depth} = 1",
    ],
    ids=["objects", "arrays", "dotted-key"],
)
def test_depth(read, nested):
    assert "mine" in read(FEW, nested(MAX_CONFIG_DEPTH))
    with pytest.raises(LaunchError, match=r"^site1:1: mine has more than 64 levels"):
        read(FEW, nested(MAX_CONFIG_DEPTH + 1))
    for depth in (400, 5000):
        with pytest.raises(LaunchError, match=r"^site1"):
            read(FEW, nested(depth), nested(depth))


def test_number_of_documents(read):
    assert "resource" in read(FEW, "{}\n" * (MAX_SITE_DOCUMENTS - 1))
    with pytest.raises(LaunchError, match=r"^site1:1024: a site may have at most 1024 files and JSON values"):
        read(FEW, "{}\n" * 1_000_000)


def test_line_of_a_mistake_after_a_long_array(read, monkeypatch):
    parsed, parse = [], mistakes.parse_toml
    monkeypatch.setattr(mistakes, "parse_toml", lambda text, path: parsed.append(path) or parse(text, path))
    with pytest.raises(LaunchError, match=r"^site0:1006: resource\.config\[0\]\.gpus: "):
        read(FEW + "properties = [\n" + '  "p",\n' * 1000 + ']\ngpus = "x"\n')
    assert len(parsed) < 10


def test_slow_search_settles_for_the_file(read, monkeypatch):
    monkeypatch.setattr(files, "_SEARCH_SECONDS", 0)
    with pytest.raises(LaunchError, match=r"^site0: error parsing .* invalid idset gpus='x'"):
        read(FEW + 'gpus = "x"')
    with pytest.raises(LaunchError, match=r"^site0: bootstrap\.hosts: expected an array"):
        read("bootstrap.hosts = 1\n" + FEW)


def test_misspellings_are_not_searched_among_thousands_of_properties(read, monkeypatch):
    monkeypatch.delattr(mistakes, "get_close_matches")
    required = json.dumps([f"{name}x" for name in PROPERTIES])
    assert "queues" in read(f"{FEW}properties = {json.dumps(PROPERTIES)}\n[queues.q]\nrequires = {required}")


def with_graph(indent=None):
    """The text of an R whose graph takes over 1 MiB."""
    vertex = {"id": "1", "metadata": {"type": "core", "paths": {"containment": '/cluster0/n1/"}core0'}}}
    execution = {"R_lite": [{"rank": "0-3", "children": {"core": "0-95"}}], "nodelist": ["n[1-4]"]}
    scheduling = {"graph": {"nodes": [vertex] * 15_000, "edges": []}}
    return json.dumps({"version": 1, "scheduling": scheduling, "execution": execution}, indent=indent)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_the_graph_of_fluxion_does_not_count(tmp_path, monkeypatch, encoding):
    monkeypatch.setattr(limits, "MAX_SITE_BYTES", 1000)
    monkeypatch.setattr(limits, "MAX_SITE_VALUES", 100)
    queues = {"scheduling": {"policy": {"limits": {"duration": "1h"}}}}
    for hosts in ("n[1-4]", "other[1-4]"):
        (tmp_path / "site").write_text(
            json.dumps({"queues": queues}) + with_graph().replace("n[1-4]", hosts), encoding
        )
        config = cluster_config([str(tmp_path / "site")])
        assert config["queues"] == queues
        assert config["resource"]["config"][-1] == {"hosts": hosts, "cores": "0-95"}


def test_errors_in_and_after_a_graph_name_their_line(read):
    text = with_graph(indent=1)
    for broken in (text + "\n{oops}", text[:-1000] + "?"):
        with pytest.raises(LaunchError, match=f"^site0:{len(broken.splitlines())}: "):
            read(broken)


@pytest.mark.slow
def test_the_graph_is_bounded(read, tmp_path):
    with pytest.raises(LaunchError, match="commas and brackets"):
        read('{"scheduling": {"graph": [' + "[]," * 600_000 + "[]]}}")
    os.truncate(tmp_path / "site0", limits.MAX_SITE_GRAPH + 1)
    with pytest.raises(LaunchError, match=f"{limits.MAX_SITE_GRAPH} with Fluxion's graph"):
        cluster_config(["site0"])
