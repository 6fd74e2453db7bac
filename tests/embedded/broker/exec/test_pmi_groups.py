"""The versions of PMI that job shells offer, and the group barriers of PMI 1.2."""

import sys

import pytest

import pytest_flux
from pytest_flux.protocol import changes

pytestmark = [pytest.mark.slow, pytest.mark.since(changes.PMI_GROUPS)]

CLIENT = """
import os, sys
rank = int(os.environ["PMI_RANK"])
server = os.fdopen(int(os.environ["PMI_FD"]), "r+b", buffering=0)
def ask(line):
    server.write(f"cmd={line}\\n".encode())
    return server.readline().decode().strip()
"""

VERSIONS = f"""{CLIENT}
for version in sys.argv[1:]:
    answer = ask("init pmi_version={{}} pmi_subversion={{}}".format(*version.split(".")))
    print(answer[-1] if "rc=0" in answer else "refused")
"""

OVERLAPPING_GROUPS = f"""{CLIENT}
def sees(other):
    return ask(f"get kvsname=a key=k{{other}}").endswith(f"value=v{{other}}")
ask("init pmi_version=1 pmi_subversion=2")
ask(f"put kvsname=a key=k{{rank}} value=v{{rank}}")
for group in ([1, 0], [1, 2]):
    if rank in group:
        assert ask(f"barrier_in group={{group[0]}},{{group[1]}}:7") == "cmd=barrier_out tag=7 rc=0"
        assert all(map(sees, group))
assert ask("barrier_in") == "cmd=barrier_out rc=0"
assert all(map(sees, range(3)))
"""

TWO_BARRIERS_AT_ONCE = f"""{CLIENT}
ask("init pmi_version=1 pmi_subversion=2")
first, second = ("0,1:1", "WORLD:2") if rank else ("WORLD:2", "0,1:1")
server.write(f"cmd=barrier_in group={{first}}\\n".encode())
answers = {{ask(f"barrier_in group={{second}}"), server.readline().decode().strip()}}
assert answers == {{"cmd=barrier_out tag=1 rc=0", "cmd=barrier_out tag=2 rc=0"}}
"""


@pytest.fixture
def flux(engine):
    with pytest_flux.start(size=3, cores=2, broker=engine) as instance:
        yield instance


def granted(flux, *options):
    command = ["flux", "run", *options, sys.executable, "-c", VERSIONS, "1.1", "1.2", "1.3", "3.0"]
    return flux.run(command, check=True).stdout.split()


def test_versions(flux):
    assert granted(flux) == ["2", "2", "refused", "refused"]
    assert granted(flux, "-o", "pmi-simple.version=1.1") == ["1", "refused", "refused", "refused"]
    assert "version must be 1.1 or 1.2" in flux.run("flux run -o pmi-simple.version=2.0 true").stderr
    done = flux.run("flux run -o pmi-simple.version=1.1 flux pmi barrier --group=self")
    assert "does not support PMI-1.2" in done.stderr


@pytest.mark.parametrize(
    ("version", "expected"), [("0.88.0", ["1"] * 4), ("0.90.0", ["1", "refused", "refused", "refused"])]
)
def test_versions_of_older_sites(version, expected):
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": version}}) as flux:
        assert granted(flux) == expected
        assert "left unpacked: version" in flux.run("flux run -o pmi-simple.version=1.1 true").stderr


def test_groups_on_several_nodes(flux):
    flux.run(["flux", "run", "-N3", "-t1m", sys.executable, "-c", OVERLAPPING_GROUPS], check=True)
    flux.run(["flux", "run", "-N2", "-t1m", sys.executable, "-c", TWO_BARRIERS_AT_ONCE], check=True)


def test_the_command(flux):
    def run(words):
        return flux.run(f"flux run -N2 -n4 -t1m {words}")

    assert run("flux pmi barrier --group=1,3 --test-count=2").stdout.count("group barrier (1,3)") == 2
    assert "group barrier (node)" in run("flux pmi barrier --group=node").stdout
    assert "exchange on 3 tasks" in run("flux pmi exchange --group=1-3").stdout
    assert "group=0,2:1335831723" in run("-o verbose=2 flux pmi barrier --group=0,2 --tag=hello").stderr
    assert "operation failed" in run("flux pmi barrier --group=0,99").stderr
