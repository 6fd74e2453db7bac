"""The parts of a site that cannot work here as they are: its scripts, and its excluded nodes on real brokers."""

import json

import pytest

import pytest_flux
from pytest_flux.embedded.broker.resource.config import decode_config
from pytest_flux.launcher.cluster import cluster_config, with_cluster
from pytest_flux.launcher.cluster.excluded import without_excluded_nodes
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.protocol import changes
from pytest_flux.protocol.site_model import SCRIPTS

NODES = """
[[resource.config]]
hosts = "login[1-2],n[1-4]"
cores = "0-7"

[[resource.config]]
hosts = "login2,n[3-4]"
gpus = "0"
properties = ["gpu"]
"""


def site_with_script(tmp_path, name):
    """A site whose script is installed on this machine, and creates the file ``ran``."""
    (tmp_path / "site.toml").write_text(f"""
        resource.config = [{{hosts = "n1", cores = "0"}}]
        job-manager.plugins = [{{load = "perilog.so"}}]
        job-manager.{name}.command = ["touch", "{tmp_path}/ran"]
    """)
    return tmp_path / "site.toml"


def run_two_jobs(flux):
    """The second job gets the node only after the epilog and housekeeping of the first."""
    for _ in range(2):
        flux.submit_mock(0.001, nodes=1, exclusive=True).check()


@pytest.mark.since(changes.FAKE_NODES)
@pytest.mark.parametrize("name", SCRIPTS)
def test_an_installed_script_of_the_site_does_not_run(engine, tmp_path, name):
    with pytest_flux.start(broker=engine, cluster=site_with_script(tmp_path, name)) as flux:
        run_two_jobs(flux)
    assert not (tmp_path / "ran").exists()


@pytest.mark.slow
@pytest.mark.since(changes.FAKE_NODES)
@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_in_conf_runs(engine, tmp_path, name):
    conf = {"job-manager": {name: {"command": ["touch", str(tmp_path / "requested")]}}}
    with pytest_flux.start(broker=engine, cluster=site_with_script(tmp_path, name), conf=conf) as flux:
        run_two_jobs(flux)
    assert (tmp_path / "requested").exists()
    assert not (tmp_path / "ran").exists()


def site_with(tmp_path, exclude):
    (tmp_path / "site.toml").write_text(f"[resource]\nexclude = {json.dumps(exclude)}\n{NODES}")
    return str(tmp_path / "site.toml")


@pytest.mark.parametrize(
    ("exclude", "ranks"),
    [("2", "2"), ("1-2", "1-2"), ("5", "5"), ("4-6", "4-5"), ("6", ""), ("n4", "5"), ("n1,gone", "2"), ("", "")],
)
def test_ranks_excluded_from_a_saved_r(tmp_path, exclude, ranks):
    resources = decode_config(cluster_config([site_with(tmp_path, "")])).resources
    (tmp_path / "saved").write_text(json.dumps({"resource": {"exclude": exclude}}) + json.dumps(resources.encode()))
    decoded = decode_config(cluster_config([str(tmp_path / "saved")]))
    assert (decoded.exclude, decoded.resources) == (ranks, resources)


@pytest.mark.parametrize(
    ("exclude", "words"), [("6", "out of range"), ("n5", "invalid hosts: n5"), (1, "expected text")]
)
def test_invalid_exclude(tmp_path, exclude, words):
    with pytest.raises(LaunchError, match=rf"site\.toml:2: resource\.exclude: .*{words}"):
        cluster_config([site_with(tmp_path, exclude)])


@pytest.mark.parametrize(
    ("exclude", "settings", "hosts", "still_excluded", "with_gpu"),
    [
        ("login[1-2]", {}, "login1,n[1-4]", "0", {3, 4}),
        ("1,5", {}, "login1,n[1-3]", "", {3}),
        ("0-2", {"size": 2}, "login[1-2],n[2-4]", "0-1", {1, 3, 4}),
        ("0", {}, "login[1-2],n[1-4]", "0", {1, 4, 5}),
        ("0", {"conf": ('resource.exclude="n[1-3]"',)}, "login[1-2],n4", "", {1, 2}),
    ],
)
def test_real_brokers_get_no_excluded_node_without_a_broker(
    tmp_path, exclude, settings, hosts, still_excluded, with_gpu
):
    spec = without_excluded_nodes(with_cluster(LaunchSpec(**settings), [site_with(tmp_path, exclude)]))
    decoded = decode_config({name: json.loads(value) for name, value in (text.split("=", 1) for text in spec.conf)})
    assert (decoded.resources.nodelist, decoded.exclude) == (hosts, still_excluded)
    assert spec.setattrs == (f"hostlist={hosts}",)
    assert decoded.resources.properties == {"gpu": with_gpu}
    assert {rank for rank, node in decoded.resources.nodes.items() if node.gpus} == with_gpu


@pytest.mark.since(changes.FAKE_NODES)
def test_jobs_avoid_excluded_nodes(engine, tmp_path):
    with pytest_flux.start(broker=engine, cluster=site_with(tmp_path, "login[1-2]")) as flux:
        assert flux.run("flux resource info").stdout.startswith("4 Nodes")
        job = flux.submit_mock("1h", nodes=4)
        job.wait("RUN")
        assert job.info()["nodelist"] == "n[1-4]"
