"""Unusual sites: what is kept, what is overridden, and where a mistake is reported."""

import json
from pathlib import Path

import pytest

from pytest_flux.launcher.cluster import cluster_config, nodes, with_cluster
from pytest_flux.launcher.cluster.excluded import without_excluded_nodes
from pytest_flux.launcher.cluster.site_only import without_site_only
from pytest_flux.launcher.spec import LaunchError, LaunchSpec

NODES = '[[resource.config]]\nhosts = "n[1-2]"\ncores = "0"\nproperties = ["large"]\n'
GUESTS, PRIVATE = "access.allow-guest-user = true\n", "access.private-mode = true\n"


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def save(*texts):
    names = list("abc"[: len(texts)])
    for name, text in zip(names, texts, strict=True):
        Path(name).write_text(text)
    return names


def resource_set(ranks="0-1", hosts="n[1-2]"):
    entries = [{"rank": ranks, "children": {"core": "0"}}] if ranks else []
    return json.dumps({"version": 1, "execution": {"R_lite": entries, "nodelist": [hosts] if hosts else []}})


def error_of(*texts):
    with pytest.raises(LaunchError) as raised:
        cluster_config(save(*texts))
    return str(raised.value)


@pytest.mark.parametrize(
    ("access", "admits", "is_private"),
    [
        ("", False, False),
        ("access = 1\n", False, False),
        (PRIVATE, False, False),
        (GUESTS, True, False),
        (GUESTS + PRIVATE, True, True),
    ],
)
def test_an_owner_does_not_get_the_access_table(access, admits, is_private):
    spec = with_cluster(LaunchSpec(), save(access + NODES))
    assert spec.admits_guests == admits
    assert [text for text in spec.conf if text.startswith("access")] == ["access.private-mode=true"] * is_private


def test_a_guest_gets_the_access_table():
    guest = LaunchSpec(role="guest")
    assert 'access={"private-mode": true}' in with_cluster(guest, save(PRIVATE + NODES)).conf
    for value, words in ("false", "the site admits no guests"), ('"yes"', ""):
        with pytest.raises(LaunchError, match=rf"^a:1: access\.allow-guest-user: {words}"):
            with_cluster(guest, save(f"access.allow-guest-user = {value}\n{NODES}"))


@pytest.mark.parametrize("given", [{"setattrs": ("hostlist=x",)}, {"conf": ("resource.config=[]",)}])
def test_the_users_hosts_win(given):
    assert with_cluster(LaunchSpec(**given), save(NODES)).setattrs == given.get("setattrs", ())


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        (["fake-resources.nnodes = 5"], 5),
        (["fake-resources.nnodes = 5\n" + NODES], 2),
        (["fake-resources.nnodes = 5", resource_set()], 2),
        ([NODES, resource_set("0-2", "m[1-3]")], 3),
        (["[banks.a]", resource_set()], 2),
        (["[banks.a]\n[bank-queues.q]\n[access]"], None),
    ],
)
def test_the_most_exact_description_of_the_nodes_wins(texts, expected):
    fake = cluster_config(save(*texts)).get("fake-resources")
    assert fake == (expected and {"nnodes": expected, "start-queues": True})


@pytest.mark.parametrize("bootstrap", ["", 'bootstrap.hosts = [{host = "n[1-2]"}]\n'])
def test_nodes_that_are_in_order_are_left_alone(bootstrap):
    [entry] = cluster_config(save(bootstrap + NODES))["resource"]["config"]
    assert entry["cores"] == "0"


@pytest.mark.parametrize(
    ("table", "hosts"),
    [
        ({"exclude": "login"}, "login,n[1-2]"),
        ({"exclude": "0"}, "excluded0,n[1-2]"),
        ({"exclude": "n1"}, "excluded0,n[1-2]"),
        ({"exclude": "login[1-2]"}, "excluded0,n[1-2]"),
        ({"config": [{"hosts": "login,n1", "cores": "0"}]}, "excluded0,n[1-2]"),
        ({"config": [{"hosts": "login,m[1-2]", "cores": "0"}]}, "excluded0,n[1-2]"),
    ],
)
def test_the_name_of_an_omitted_node_is_only_used_if_it_is_certain(table, hosts):
    resource = cluster_config(save(json.dumps({"resource": table}), resource_set("1-2")))["resource"]
    assert (resource["config"][0]["hosts"], resource["exclude"][0]) == (hosts, "0")


def test_resource_path_is_relative_to_the_file_that_names_it():
    Path("site/etc").mkdir(parents=True)
    Path("site/etc/nodes").write_text(resource_set())
    Path("site/b.toml").write_text('resource.path = "etc/nodes"')
    assert cluster_config([*save(""), "site/b.toml"])["fake-resources"]["nnodes"] == 2


@pytest.mark.parametrize("text", ["{}", resource_set() * 2, ""])
def test_a_file_named_r_must_hold_one_resource_set(text):
    Path("R").write_text(text)
    assert "/R:1: expected a resource set" in error_of("")


@pytest.mark.parametrize(
    ("texts", "message"),
    [
        (["fake-resources = 1\n" + NODES], "a:1: fake-resources: "),
        (["[queue.a]"], "a:1: queue: "),
        ([resource_set("0-1", "n1,n1")], "a:1: execution.nodelist: expected a different host name"),
        ([resource_set("", "")], "a:1: execution.nodelist: expected a different host name"),
        ([resource_set(str(nodes.MAX_NODES), "n1")], f"a:1: execution.R_lite: rank {nodes.MAX_NODES} exceeds"),
        (['bootstrap.hosts = [{host = "n1"}]', resource_set()], "a:1: bootstrap.hosts: the list lacks n2"),
        (['bootstrap.hosts = [{host = "n[1-3]"}]\n' + NODES], "a:1: bootstrap.hosts: the list has no resources for"),
        (["resource.exclude = 1", resource_set()], "a:1: resource.exclude: expected a string"),
        (['resource.exclude = "n["', resource_set()], "a:1: resource.exclude: "),
        (["{}\n\n{\n}\n\n1"], "a:6: expected a JSON object"),
        (['{"bootstrap":\n{"x": [1, {}],\n"hosts":\n[{"host": "n1"},\n7]}}'], "a:5: bootstrap.hosts[1]: "),
        (['\n\n{"x": 1,\n"resource": 1}'], "a:4: resource: "),
        (["\n[banks.a]\nshares = 1\nfairshare = nan"], "a:4: "),
        ([NODES + 'gpus = "0"\n[queues.a]\npolicy.limits.duration = "x"\nrequires = []'], "a:7: queues.a.policy.lim"),
        ([NODES + '[queues.a]\nrequires = ["large"]\n[queues.b]\nrequires = 1'], "a:8: queues.b.requires: "),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_place_of_a_mistake(texts, message):
    assert error_of(*texts).startswith(message)


def test_a_syntax_error_quotes_its_line():
    assert error_of("a = 1\nb = ?\nc = 1").endswith(": b = ?")


def test_a_json_file_is_not_read_as_toml():
    Path("a.json").write_text(NODES)
    with pytest.raises(LaunchError, match=r"^a\.json:1: "):
        cluster_config(["a.json"])


def test_the_size_of_a_file_is_limited(monkeypatch):
    monkeypatch.setattr("pytest_flux.protocol.limits.MAX_SITE_BYTES", len(NODES))
    assert "resource" in cluster_config(save(NODES))
    assert error_of(NODES + "\n").startswith(f"a: a site may have at most {len(NODES)} bytes")


def test_the_hosts_of_all_bootstrap_entries_are_limited(monkeypatch):
    monkeypatch.setattr(nodes, "MAX_NODES", 2)
    entries = '{host = "n[1-2]"},' * 3
    assert error_of(f"bootstrap.hosts = [{entries}]\n{NODES}").startswith("a:1: bootstrap.hosts[2].host: ")


def test_banks_beside_a_conf_d():
    Path("conf.d").mkdir()
    Path("conf.d/a.toml").write_text(NODES)
    row = {"bank": "a", "default_bank": "a", "max_running_jobs": 1, "max_active_jobs": 1, "queues": ""}
    for name, bank in ("banks.json", "a"), ("banks.bak", "b"):
        Path(name).write_text(json.dumps([{**row, "bank": bank}]))
    assert list(cluster_config(["."])["banks"]) == ["a"]


@pytest.mark.parametrize(
    "queues",
    [
        'a.requires = ["^large"]',
        'a.requires = ["small"]',
        'a.requires = ["large"]\nb.requires = ["larger"]',
    ],
)
def test_a_queue_may_be_empty_on_purpose(queues):
    assert "a" in cluster_config(save(f"{NODES}[queues]\n{queues}"))["queues"]


def test_a_present_property_is_no_misspelling():
    site = NODES.replace('"large"', '"large", "larger"') + '[queues.a]\nrequires = ["large"]'
    assert "a" in cluster_config(save(site))["queues"]


def test_banks_may_name_queues_if_the_site_has_none():
    assert (
        "q" in cluster_config(save(NODES + '[banks.a]\nqueues = ["q"]\n[bank-queues.q]\npriority = 1'))["bank-queues"]
    )


@pytest.mark.parametrize(
    "site",
    [{"job-manager": {"prolog": {"command": command}}} for command in ([], "/missing", [1], ["/missing", 1])]
    + [{"job-manager": {"prolog": 1, "plugins": 1}}, {"job-manager": {"plugins": [1, {"load": 1}]}}]
    + [{"ingest": {"validator": {"plugins": plugins, "args": ["--own"]}}} for plugins in ("own", [1], ["jobspec"])],
    ids=json.dumps,
)
def test_invalid_values_are_kept_for_the_check(site):
    assert without_site_only(site) == site


def test_a_validator_is_dropped_unless_its_file_exists():
    Path("here.py").touch()
    for plugins, kept in (["here.py", "gone.py"], {"plugins": ["here.py"]}), (["gone.py"], {}):
        assert without_site_only({"ingest": {"validator": {"plugins": plugins}}}) == {"ingest": {"validator": kept}}


@pytest.mark.parametrize(
    "conf",
    [
        (),
        ("resource={}",),
        ('resource.exclude="1"',),
        ('resource={"exclude": "1", "config": [{"hosts": "n[1-2]", "cores": "0"}]}', "resource={}"),
        ('resource={"exclude": "0", "config": [{"hosts": "n[1-2]", "cores": "0"}]}',),
    ],
)
def test_real_brokers_get_other_resource_tables_unchanged(conf):
    assert without_excluded_nodes(LaunchSpec(conf=conf)).conf == conf
