"""Reading the configuration of a site."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from pytest_flux.embedded.broker.core.config import parse_toml
from pytest_flux.embedded.broker.resource.config import decode_config
from pytest_flux.launcher.cluster import cluster_config, with_cluster
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from tests.launcher.sites import NODES, QUEUES, SITE

R = {
    "version": 1,
    "execution": {
        "R_lite": [
            {"rank": "0-1", "children": {"core": "0-3"}},
            {"rank": "2-101", "children": {"core": "0-63", "gpu": "0-3"}},
        ],
        "nodelist": ["debug[1-2],gpu[1-100]"],
        "properties": {"debug": "0-1", "gpu": "2-101"},
        "starttime": 0.0,
        "expiration": 0.0,
    },
}
CONFIG_GET = json.dumps({**parse_toml(QUEUES, ""), "resource": {"path": "/etc/flux/system/R"}})


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def read(files: dict[str, str | bytes], *paths: str) -> dict[str, Any]:
    for name, content in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(content.encode() if isinstance(content, str) else content)
    return cluster_config(paths or list(files))


@pytest.mark.parametrize(
    ("files", "paths"),
    [
        pytest.param({"site.toml": SITE}, (), id="toml"),
        pytest.param({"site.txt": SITE.replace("\n", "\r\n").encode("utf-16")}, (), id="saved-on-windows"),
        pytest.param({"d/a.toml": NODES, "d/b.toml": QUEUES, "d/b.toml.bak": "?"}, ("d",), id="conf.d"),
        pytest.param(
            {"system/conf.d/a.toml": f'resource.path = "/etc/flux/system/R"\n{QUEUES}', "system/R": json.dumps(R)},
            ("system",),
            id="etc-flux-system",
        ),
        pytest.param({"config": CONFIG_GET, "nodes": json.dumps(R)}, (), id="two-outputs"),
        pytest.param({"both": f"{CONFIG_GET}\n{json.dumps(R, indent=1)}\n"}, (), id="outputs-in-one-file"),
        pytest.param({"d/config.json": CONFIG_GET, "d/R": json.dumps(R)}, ("d",), id="outputs-in-a-directory"),
        pytest.param({"config.json": CONFIG_GET, "R": json.dumps(R)}, ("config.json",), id="R-next-to-it"),
    ],
)
def test_every_form_gives_the_same_site(files: dict[str, str | bytes], paths: tuple[str, ...]) -> None:
    config = read(files, *paths)
    assert decode_config(config).resources.encode() == R
    assert config["queues"]["debug"]["policy"] == {"limits": {"duration": "30m"}}


def test_bootstrap_hosts_determine_the_ranks() -> None:
    hosts = '[bootstrap]\nhosts = [{host = "gpu100"}, {host = "debug[1-2],gpu[1-100]", parent = "gpu100"}]\n'
    for nodes in ({"a.toml": hosts + SITE}, {"a.toml": hosts, "R": json.dumps(R)}):
        resources = decode_config(read(nodes)).resources
        assert resources.nodelist == "gpu100,debug[1-2],gpu[1-99]"
        assert resources.properties["debug"] == {1, 2}


def test_nodes_keep_their_ranks_if_flux_resource_r_has_omitted_excluded_ones() -> None:
    execution = {"R_lite": [{"rank": "2-3", "children": {"core": "0-7"}}], "nodelist": ["n[1-2]"]}
    files = {"a.toml": 'resource.exclude = "login[1-2],n2"', "R": json.dumps({"version": 1, "execution": execution})}
    decoded = decode_config(read(files))
    assert decoded.resources.hosts[2:] == ["n1", "n2"]
    assert decoded.exclude == "0-1,3"


@pytest.mark.parametrize(
    ("table", "chosen", "expected"),
    [("", None, None), ("fluxion-resource", None, "fluxion"), ("fluxion-resource", "simple", "simple")],
)
def test_tables_imply_the_scheduler(table: str, chosen: str | None, expected: str | None) -> None:
    Path("site.toml").write_text(NODES + (f'[sched-{table}]\nmatch-policy = "low"' if table else ""))
    assert with_cluster(LaunchSpec(scheduler=chosen), ["site.toml"]).scheduler == expected


def test_an_empty_table_implies_the_scheduler() -> None:
    Path("site.toml").write_text(NODES + "[sched-fluxion-qmanager]")
    assert with_cluster(LaunchSpec(), ["site.toml"]).scheduler == "fluxion"


def test_site_only_settings_are_left_out() -> None:
    site = """
    access.allow-guest-user = true
    systemd.enable = true
    pam.manage-user-slice = true
    tbon.topo = "custom"
    exec = {imp = "/usr/libexec/flux/flux-imp", service = "sdexec", sdexec-properties = {}, kill-timeout = "9s"}
    ingest.validator = {plugins = ["jobspec", "/opt/site/banks.py"], args = ["--banks=/etc/banks"]}
    [job-manager]
    plugins = [{load = "mf_priority.so"}, {load = "/usr/lib64/flux/job-manager/plugins/perilog.so"}]
    prolog = {per-rank = true}
    epilog = {command = ["sh", "-c", "true"]}
    housekeeping = {command = ["/opt/site/not-installed"]}
    """
    config = read({"site.toml": site + NODES})
    del config["resource"], config["fake-resources"]
    assert config == {
        "exec": {"kill-timeout": "9s"},
        "ingest": {"validator": {"plugins": ["jobspec"], "args": []}},
        "job-manager": {"plugins": [{"load": "perilog.so"}]},
    }


@pytest.mark.parametrize(
    ("old", "new", "place", "words"),
    [
        ('"30m"', '"half an hour"', "14: queues.debug.policy.limits.duration", "not a valid FSD"),
        ('"0-63"', '"0..63"', "8: resource.config[1].cores", "invalid idset"),
        ('"0-63"', "64", "8: resource.config[1].cores", 'write cores = "0-63"'),
        ('"gpu[1-100]"', '"gpu[1-100"', "7: resource.config[1].hosts", "invalid hostlist"),
        ("gpus =", "gpu =", "9: resource.config[1].gpu", "left unpacked: gpu"),
        ('queue = "debug"', 'queue = "batch"', "20: policy.jobspec.defaults.system.queue", "not in [queues]"),
        ('requires = ["gpu"]', 'require = [\n"gpu",\n]', "17: queues.gpu.require", "did you mean 'requires'"),
        ('requires = ["gpu"]', 'requires = ["GPUs"]', "17: queues.gpu.requires", "did you mean 'gpu'"),
        ("[queues.gpu]", "[queue.gpu]", "16: queue", "did you mean 'queues'"),
        ('"30m"', "“30m”", "14", "policy.limits.duration = “30m” ('“' is a typographic quote"),
        (
            "[queues.gpu]",
            '[bootstrap]\nhosts = [{host = "gpu1"}]\n[queues.gpu]',
            "17: bootstrap.hosts",
            "lacks debug",
        ),
    ],
)
def test_mistake_is_reported_with_file_line_and_key(old: str, new: str, place: str, words: str) -> None:
    with pytest.raises(LaunchError) as raised:
        read({"site.toml": SITE.replace(old, new)})
    assert str(raised.value).startswith(f"site.toml:{place}: ")
    assert words in str(raised.value)


def test_mistake_in_the_file_that_counts() -> None:
    with pytest.raises(LaunchError, match=r"^d/z\.toml:2: queues\.debug\.policy\.limits\.duration: "):
        read({"d/a.toml": SITE, "d/z.toml": '[queues.debug]\npolicy.limits.duration = "soon"'}, "d")


@pytest.mark.slow
def test_mistake_in_the_last_of_many_entries() -> None:
    with pytest.raises(LaunchError, match=r"^site\.toml:1503: resource\.config\[300\]\.cores: "):
        read({"site.toml": NODES * 150 + '[[resource.config]]\nhosts = "last"\ncores = "x"'})


def test_plugin_entries_other_than_load_are_kept() -> None:
    config = read({"site.toml": 'job-manager.plugins = [{remove = "all"}]\n' + NODES})
    assert config["job-manager"] == {"plugins": [{"remove": "all"}]}


def test_mistake_in_json() -> None:
    text = json.dumps(parse_toml(SITE.replace('"0-63"', '"x"'), ""), indent=1)
    line = text[: text.index('"x"')].count("\n") + 1
    with pytest.raises(LaunchError, match=rf"^config:{line}: resource\.config\[1\]\.cores: "):
        read({"config": text})


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"config": CONFIG_GET}, "config:1: resource.path: '/etc/flux/system/R' does not exist here: run 'flux reso"),
        ({"site.toml": QUEUES}, "site.toml: the configuration has no nodes"),
        ({"site.toml": f"bootstrap.hosts = [1]\n{NODES}"}, "site.toml:1: bootstrap.hosts[0]: expected a table"),
        ({"site.toml": f"bootstrap.hosts = [{{}}]\n{NODES}"}, "site.toml:1: bootstrap.hosts[0]: expected a table"),
        ({"site.toml": "resource = 1"}, "site.toml:1: resource: "),
        ({"site.toml": ""}, "site.toml: the configuration has no nodes"),
        ({"R": json.dumps({**R, "version": 2})}, "R:1: invalid version=2"),
        ({"a": json.dumps(R), "b": json.dumps(R)}, "b:1: expected one resource set"),
        ({"a.json": '{"queues": {},\n}'}, "a.json:"),
    ],
)
def test_unusable_files(files: dict[str, str | bytes], message: str) -> None:
    with pytest.raises(LaunchError) as raised:
        read(files)
    assert str(raised.value).startswith(message)
