"""The owner's `flux exec` on fake nodes."""

import pytest

import pytest_flux
from pytest_flux.faults import lose

pytestmark = pytest.mark.slow
NODES = {"fake-resources": {"nnodes": 4, "cores-per-node": 1}}


@pytest.mark.parametrize("how", [{}, {"size": 2}, {"role": "guest"}], ids=str)
def test_the_owner_reaches_every_node(how):
    with pytest_flux.start(broker="embedded", conf=NODES, **how) as flux:
        hosts = flux.submit(["true"], nodes=4)
        hosts.check()
        expected = [f"{rank}: {host}" for rank, host in enumerate(hosts.hosts)]

        def lines(options):
            return sorted(flux.owner.run(f"flux exec -l {options}", check=True).stdout.splitlines())

        assert lines("-r all hostname") == lines("hostname") == expected
        assert lines("-r 1-3 -x 2 hostname") == expected[1::2]
        assert len(lines("--bg true")) == 4
        assert "invalid --ranks" in flux.owner.run("flux exec -r 4 true").stderr


def test_a_lost_node_is_unreachable():
    with pytest_flux.start(broker="embedded", conf=NODES) as flux:
        flux.faults.add(lose(rank=3))
        done = flux.run("flux exec -r all echo up")
        assert (done.returncode, done.stdout) == (68, "up\n" * 3)
