"""Recovery of a system instance with its own configuration. All of its "hosts" are on the loopback interface."""

import select
import shutil
import socket
import subprocess

import pytest

from pytest_flux.protocol import release_policy
from tests.embedded.postmortem.instances import RECORDED, shell
from tests.launcher.sessions import DEADLINE

# The resources are deliberately not in the order of the ranks.
SITE = """
[access]
allow-guest-user = true
allow-root-owner = true
[bootstrap]
curve_cert = "{directory}/curve.cert"
default_port = {port}
default_bind = "tcp://127.0.0.1:%p"
default_connect = "tcp://127.0.0.1:%p"
hosts = [{{host = "head"}}, {{host = "node[1-2]"}}]
[tbon]
tcp_user_timeout = "2m"
[resource]
noverify = true
exclude = "0"
config = [
    {{hosts = "node2", cores = "0", properties = ["batch"]}},
    {{hosts = "head,node1", cores = "0", properties = ["debug"]}},
]
[kvs]
checkpoint-period = "30m"
gc-threshold = 100000
[ingest.validator]
plugins = ["jobspec", "feasibility"]
[job-manager]
inactive-age-limit = "7d"
[policy]
jobspec.defaults.system = {{duration = "1m", queue = "debug"}}
limits.duration = "2h"
[queues]
debug.requires = ["debug"]
batch.requires = ["batch"]
"""

# The parts that need root, systemd, flux-accounting or Fluxion.
SERVICES = """
[systemd]
enable = true
[exec]
imp = "{directory}/script"
service = "sdexec"
sdexec-constrain-resources = true
sdexec-properties.MemoryMax = "95%"
[job-manager]
plugins = [{{load = "perilog.so"}}, {{load = "mf_priority.so"}}]
inactive-num-limit = 0
prolog.per-rank = true
epilog.per-rank = true
housekeeping.release-after = "30s"
[ingest.validator]
plugins = ["jobspec", "{directory}/script.py"]
[sched-fluxion-qmanager]
queue-policy = "easy"
[sched-fluxion-resource]
match-policy = "lonodex"
match-format = "rv1_nosched"
"""

WORK = """
flux queue start --all --quiet
flux run echo hello; flux run -q batch false
flux queue stop -m later -q batch; flux submit -q batch true; flux submit --urgency=0 true
flux queue disable -m repair -q debug; flux resource drain node1 broken
flux kvs put --sync bad=1
"""

LOOK = """
flux jobs -Aano '{id} {queue} {status} {ranks} {nodelist} {returncode}'
flux queue status | sort; flux queue list | sort
flux resource list -s all -no '{queue} {ranks} {nodelist}' | sort
flux resource drain -no '{ranks} {nodelist} {reason}'
flux getattr size; flux getattr hostlist; flux kvs get bad
"""


@pytest.fixture
def leader_socket(tmp_path):
    """Write the configuration, and listen on its port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        (tmp_path / "conf.d").mkdir()
        (tmp_path / "conf.d/site.toml").write_text(SITE.format(directory=tmp_path, port=listener.getsockname()[1]))
        yield listener


@pytest.mark.slow
@pytest.mark.parametrize("host", ["head", "node1", "laptop"])
def test_recovery_contacts_no_host_and_runs_no_script(tmp_path, leader_socket, host):
    (tmp_path / "conf.d/systemd.toml").write_text(SERVICES.format(directory=tmp_path))
    (tmp_path / "script.py").write_text(f"open('{tmp_path}/ran', 'w')")
    script = """
        flux getattr rank; flux resource list -s all -no '{ranks} {nodelist}'
        flux config reload; flux submit --quiet true; flux clock advance 1m >&2; flux jobs -Aano {id} | wc -l
    """
    options = ["-cconf.d", f"-Shostname={host}", f"--recovery={RECORDED}", "--clock=manual"]
    done = shell(*options, script=script, cwd=tmp_path)
    assert (done.code, done.stdout.splitlines()) == (0, ["0", "1-2 node[1-2]", "8"]), done.stderr
    assert "ignoring job-manager.plugins" in done.stderr
    assert not (tmp_path / "ran").exists()
    assert select.select([leader_socket], [], [], 0)[0] == []


def test_the_saved_resources_replace_a_missing_file(tmp_path):
    options = ['--conf=resource={"path": "gone/R", "scheduling": "gone/graph"}', f"--recovery={RECORDED}"]
    done = shell(*options, script="flux resource list -s all -no {nnodes}", cwd=tmp_path)
    assert (done.code, done.stdout) == (0, "2\n")
    assert "ignoring resource.path: using the saved resources" in done.stderr


@pytest.mark.slow
@pytest.mark.usefixtures("leader_socket")
def test_only_one_broker_starts(tmp_path):
    done = shell("-s2", "-cconf.d", f"--recovery={RECORDED}", script="true", cwd=tmp_path)
    assert done.code == 1
    assert "use one broker" in done.stderr


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.since(release_policy.NEWEST)
def test_both_engines_recover_a_real_instance_alike(tmp_path, leader_socket, system_flux):
    def real(*arguments):
        done = subprocess.run(
            [system_flux, *arguments], cwd=tmp_path, capture_output=True, text=True, timeout=4 * DEADLINE
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    leader_socket.close()
    (tmp_path / "state").mkdir(mode=0o700)
    real("keygen", "curve.cert")
    site = ["-s3", "--test-hosts=head,node[1-2]", "-cconf.d", "-Sstatedir=state"]
    real("start", *site, "-Scontent.dump=dump.tgz", WORK)
    shutil.copytree(tmp_path / "state", tmp_path / "copy")
    leader = ["-s1", "--test-hosts=head", "-cconf.d"]
    for target in ("copy", "dump.tgz"):
        ours = shell(*leader, f"--recovery={target}", script=LOOK, cwd=tmp_path)
        assert ours.stdout == real("start", *leader, f"--recovery={target}", LOOK)
        assert [line.split()[2] for line in ours.stdout.splitlines()[:4]] == ["SCHED", "SCHED", "FAILED", "COMPLETED"]

    in_place = [*leader, "--recovery=state", "--recovery-in-place"]
    before = (tmp_path / "state/content.sqlite").read_bytes()
    assert shell(*in_place, script=LOOK, cwd=tmp_path).stdout == ours.stdout
    assert (tmp_path / "state/content.sqlite").read_bytes() == before
    repair = (
        "flux kvs put bad=2; flux queue enable -q debug; flux resource undrain node1; flux cancel $(flux job last)"
    )
    repaired = shell(*in_place, script=f"({repair}) >&2; {LOOK}", cwd=tmp_path)
    assert real("start", *site, f"flux fsck >&2 || exit; {LOOK}") == repaired.stdout != ours.stdout
