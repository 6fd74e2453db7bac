"""The parts of a site that cannot work here as they are: its scripts, and its excluded nodes on real brokers."""

import json
import shlex

import pytest

import pytest_flux
from pytest_flux.embedded.broker.resource.config import decode_config
from pytest_flux.launcher.cluster import cluster_config, with_cluster
from pytest_flux.launcher.cluster.excluded import without_excluded_nodes
from pytest_flux.launcher.cluster.site_only import without_site_only
from pytest_flux.launcher.spec import LaunchError, LaunchSpec

NODES = """
[[resource.config]]
hosts = "login[1-2],n[1-4]"
cores = "0-7"

[[resource.config]]
hosts = "login2,n[3-4]"
gpus = "0"
properties = ["gpu"]
"""
PROGRAMS = ("bash", "flux-imp", "perl", "python3.9", "run-parts", "sh", "env", "nice", "sudo", "timeout", "touch")


@pytest.fixture
def is_kept(tmp_path, monkeypatch):
    for name in (*PROGRAMS, "flock", "here"):
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    def is_kept(line, script="absent"):
        command = shlex.split(line.replace("SCRIPT", str(tmp_path / script)))
        return "prolog" in without_site_only({"job-manager": {"prolog": {"command": command}}}).get("job-manager", {})

    return is_kept


@pytest.mark.parametrize(
    "line",
    [
        "SCRIPT",
        "sh SCRIPT argument",
        "bash -euo pipefail -- SCRIPT",
        "bash -e SCRIPT -c",
        "sh -c 'SCRIPT $FLUX_JOB_ID >/dev/null'",
        "bash -lc 'A=1 exec SCRIPT'",
        "sh -c '. SCRIPT; main'",
        "sh -c 'python3.9 SCRIPT'",
        "sh -c 'cd /tmp && SCRIPT'",
        "sh -c 'set -e; A=1\n# comment\nexport PATH=$PATH:/opt; echo starting; SCRIPT'",
        "python3.9 -u -W error SCRIPT",
        "perl -I lib -Iextra SCRIPT",
        "flux python SCRIPT",
        "run-parts SCRIPT",
        "flock -x -w 5 lock SCRIPT",
        "flock lock -c 'SCRIPT argument'",
        "env -u B A=1 sh SCRIPT",
        "sudo -u root timeout -k 1 30 nice -n 5 SCRIPT",
    ],
)
def test_script_must_be_installed(is_kept, line):
    assert is_kept(line, "here")
    assert not is_kept(line, "absent")


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "touch SCRIPT",
        "sh",
        "env",
        "flock 9",
        "flock lock -c 'echo done'",
        "sh here",
        "sh -c 'echo done >SCRIPT'",
        "sh -c 'test -x SCRIPT && SCRIPT'",
        "sh -c '$HOME/prolog'",
        "sh -c 'cd $HOME && ./prolog'",
        "sh -c 'cd /bin && ./sh'",
        "sh -c 'cd /etc; sh passwd'",
        "sh -c 'cd /tmp || SCRIPT'",
        """sh -c 'echo "a; SCRIPT"'""",
        "sh -c ''",
        'sh -c "\'"',
        "python3.9 -c pass",
        "python3.9 -m site",
        "perl -e 1",
        "flux resource list",
        "flux",
        "env " * 2000 + "sh",
    ],
    ids=lambda line: line[:40],
)
def test_command_without_a_missing_script_is_kept(is_kept, line):
    assert is_kept(line)


@pytest.mark.parametrize("line", ["flux perilog-run prolog", "flux-imp run prolog", "sudo flux-imp run", "lua here"])
def test_command_that_needs_the_site_is_dropped(is_kept, line):
    assert not is_kept(line)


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


@pytest.mark.since("0.86", "fake nodes")
def test_jobs_avoid_excluded_nodes(engine, tmp_path):
    with pytest_flux.start(broker=engine, cluster=site_with(tmp_path, "login[1-2]")) as flux:
        assert flux.run("flux resource info").stdout.startswith("4 Nodes")
        job = flux.submit_mock("1h", nodes=4)
        job.wait("RUN")
        assert job.info()["nodelist"] == "n[1-4]"
