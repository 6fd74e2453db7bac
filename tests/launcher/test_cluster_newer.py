"""Sites with queues that name their hosts, or with keys that we do not know."""

import json
from types import SimpleNamespace

import pytest

import pytest_flux
from pytest_flux.client.nodes import ranks_of_queue
from pytest_flux.client.resources import in_queue
from pytest_flux.embedded.broker.resource.config import decode_config
from pytest_flux.embedded.broker.resource.membership import with_membership
from pytest_flux.instance.other_users.load import read_policy
from pytest_flux.launcher.cluster import cluster_config
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.plugin.features.verify.site import ask_site
from pytest_flux.protocol import changes
from pytest_flux.protocol.config_tables import queue_table
from pytest_flux.protocol.resource_set import ResourceSet

NEWER = 'pytest-flux.flux-version = "0.91.0"'
NODES = 'resource.config = [{hosts = "n[0-3]", cores = "0"}]'
QUEUES = 'queues = {debug = {hosts = "n[2-3]"}, quick = {parent = "debug"}, whole = {hosts = "all"}}'


@pytest.fixture
def save(tmp_path):
    def save(*texts):
        paths = [tmp_path / f"file{index}" for index in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(text)
        return tuple(map(str, paths))

    return save


def capture(exclude, **tables):
    """A site of n[0-4], without its first and last host."""
    execution = {
        "R_lite": [{"rank": "1-3", "children": {"core": "0"}}],
        "nodelist": ["n[1-3]"],
        "properties": {"+debug": "3", "debug": "1"},
    }
    config = {"resource": {"exclude": exclude}, **tables}
    return f"commands: 0.92.0\n{json.dumps(config)}\n{json.dumps({'version': 1, 'execution': execution})}"


def hosts_of(paths, queue):
    config = cluster_config(paths)
    return in_queue(with_membership(decode_config(config).resources, config), queue_table(config, queue)).nodelist


@pytest.mark.parametrize("nodes", [NODES, 'fake-resources = {nnodes = 4, host-prefix = "n"}'])
def test_hosts_select_nodes(save, nodes):
    paths = save(NEWER, nodes, QUEUES)
    assert cluster_config(paths)["queues"]["debug"] == {"hosts": "n[2-3]"}
    assert (hosts_of(paths, "debug"), hosts_of(paths, "whole")) == ("n[2-3]", "n[0-3]")


@pytest.mark.parametrize("exclude", ["0,4", "n[0,4]"])
@pytest.mark.parametrize(("hosts", "expected"), [("n[0-4]", "n[1-3]"), ("n2", "n2"), ("n4", "")])
def test_a_capture_lacks_its_excluded_hosts(save, exclude, hosts, expected):
    assert hosts_of(save(capture(exclude, queues={"debug": {"hosts": hosts}})), "debug") == expected


@pytest.mark.parametrize(
    ("site", "hosts"),
    [
        (capture("0,4", queues={"debug": {"hosts": "n[0-5]"}}), "n[0-5]"),
        (capture("0,4"), "nn3"),
        (capture("n[0,4]"), "n5"),
        (capture("0,4", bootstrap={"hosts": [{"host": "n[0-4]"}]}), "n5"),
    ],
    ids=["ranks", "later-file", "names", "bootstrap"],
)
def test_excluded_hosts_excuse_no_others(save, site, hosts):
    with pytest.raises(LaunchError, match=r"file1:1: queues.debug.hosts: .*invalid hosts"):
        cluster_config(save(site, f'queues.debug.hosts = "{hosts}"'))


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('queues.a.hosts = "n[3-4]"', "invalid hosts: n4; valid hosts"),
        ('queues.a.hosts = ""', "must not be empty"),
        ('queues.a.hosts = ","', 'expected "all" or hosts'),
        ('queues.a.hosts = ["n1"]', "expected text"),
        ('queues.a.hosts = "n[1-99999999999]"', 'expected "all" or hosts'),
        ('queues.a.host = "n1"', "did you mean 'hosts'"),
        (f'queues.{"a" * 127}.hosts = "n1"', "126 characters or less"),
        ('queues."a^b".hosts = "n1"', "rename the queue"),
        ('queues."a b".hosts = "n1"', "rename the queue"),
        ('queues.a = {hosts = "n1", requires = []}', "'requires' are mutually exclusive"),
        ('queues = {a = {}, b = {hosts = "n1", parent = "a"}}', "virtual queue must not set 'hosts'"),
        ('queues.a = {hosts = "n1", novelty = 1}', "unpacked: novelty; .*upgrade pytest-flux"),
    ],
)
def test_mistakes(save, line, message):
    with pytest.raises(LaunchError, match=f"file2:1: queues.*{message}"):
        cluster_config(save(NEWER, NODES, line))


@pytest.mark.parametrize("nodes", [NODES, 'fake-resources = {nnodes = 4, host-prefix = "n"}'])
@pytest.mark.parametrize("default", ["n", "debug", "quick"])
def test_wrong_hosts_are_blamed_although_other_keys_need_the_queue(save, nodes, default):
    queues = '[queues.n]\nhosts = "n0"\n[queues.debug]\nhosts = "n9"\n[queues.quick]\nparent = "debug"'
    with pytest.raises(LaunchError, match=r"file1:4: queues\.debug\.hosts: .*invalid hosts: n9"):
        cluster_config(save(nodes, queues, f'policy.jobspec.defaults.system.queue = "{default}"'))


@pytest.mark.parametrize("version", ["0.89.0", "0.90.1"])
def test_hosts_need_a_newer_version(save, version):
    with pytest.raises(LaunchError, match=r"file2:1: queues.debug.hosts: .*flux-version"):
        cluster_config(save(f'pytest-flux.flux-version = "{version}"', NODES, QUEUES))


def test_a_later_file_changes_the_hosts_of_a_capture(save):
    assert hosts_of(save(capture("n[0,4]"), 'queues.debug.hosts = "n[0-1]"'), "debug") == "n1"


@pytest.mark.slow
@pytest.mark.since(changes.FAKE_NODES)
@pytest.mark.parametrize(("exclude", "expected"), [("", "n[1-3]"), ('resource.exclude = "n2"', "n[1,3]")])
def test_conf_changes_the_hosts_on_any_broker(engine, save, exclude, expected):
    paths = save(NODES, 'queues.debug.hosts = "n0"', exclude)
    with pytest_flux.start(cluster=paths, broker=engine, conf={"queues": {"debug": {"hosts": "n[1-3]"}}}) as site:
        assert site.run("flux resource list -s all -q debug -no {nodelist}").stdout == f"{expected}\n"


def test_missing_nodes_are_not_blamed_on_the_key(save):
    with pytest.raises(LaunchError, match="has no nodes"):
        cluster_config(save(NEWER, QUEUES))


@pytest.mark.slow
def test_clients_understand_an_instance_that_shows_the_key(save):
    with pytest_flux.start(cluster=save(NEWER, NODES, QUEUES), broker="embedded", role="guest") as site:
        config = json.loads(site.run("flux config get").stdout)
        assert config["queues"]["debug"] == {"hosts": "n[2-3]"}
        assert site.run("flux resource list -s all -q quick -no {nodelist}").stdout == "n[2-3]\n"
        assert site.run("flux run -q quick hostname").stdout == "n2\n"
        assert site.rpc("job-manager.queue-list")["conf"]["queues"][1]["parent"] == "debug"

        def rpc(topic, *args, **kwargs):
            if topic == "config.get":
                return SimpleNamespace(get=lambda: config)
            return site.client.rpc(topic, *args, **kwargs)

        newer = SimpleNamespace(rpc=rpc, getattr=site.getattr)
        assert ranks_of_queue(newer, "quick") == [2, 3]
        actual = ask_site(newer)
        assert actual == ask_site(site.client)
        assert read_policy(config, "quick", ResourceSet.decode(actual.resources)).nodes.nodelist == "n[2-3]"
