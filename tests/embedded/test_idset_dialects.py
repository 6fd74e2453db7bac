"""Commands, brokers and bindings decode idsets as the site's release does."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.protocol import changes

pytestmark = pytest.mark.slow

UNORDERED, TRAILING_COMMA = "1,0", "0,1,"

COMMANDS = [
    "flux exec -r $ids true",
    "flux submit --urgency=0 --cc=$ids true",
    "flux submit --urgency=0 --requires=rank:$ids true",
    "flux run -n2 -o pty.ranks=$ids true",
    "flux resource drain $ids && flux resource undrain $ids",
    "flux resource list -no {nnodes} -i $ids | grep 2",
    "flux R encode -r $ids",
    "flux R encode -r 0 -c $ids",
    "flux R encode -r 0-1 | sed s/0-1/$ids/ | flux R decode",
    "flux hostlist -n $ids a,b",
    "flux overlay lookup $ids",
    "flux job taskmap $ids",
]


def old_site(**resource):
    conf = {"pytest-flux": {"flux-version": "0.91.0"}, "resource": resource}
    return pytest_flux.start(broker="embedded", size=2, conf=conf)


def accepting(instance, ids, commands=COMMANDS):
    """The commands that succeed with an idset."""
    return [command for command in commands if instance.run(["sh", "-c", f"ids={ids}; {command}"]).returncode == 0]


@pytest.mark.since(changes.UNORDERED_IDSETS)
def test_the_newest_release(engine):
    with pytest_flux.start(broker=engine, size=2) as instance:
        assert accepting(instance, UNORDERED) == COMMANDS
        assert accepting(instance, TRAILING_COMMA) == []


def test_an_older_site():
    with old_site() as site:
        assert accepting(site, UNORDERED) == []
        assert accepting(site, TRAILING_COMMA) == COMMANDS


@pytest.mark.usefixtures("flux_python")
def test_the_bindings():
    commands = ["flux python -c \"import flux.idset; flux.idset.IDset('$ids')\""]
    with pytest_flux.start(broker="embedded") as instance:
        assert (accepting(instance, UNORDERED, commands), accepting(instance, TRAILING_COMMA, commands)) == (
            commands,
            [],
        )
    with old_site() as site:
        assert (accepting(site, UNORDERED, commands), accepting(site, TRAILING_COMMA, commands)) == ([], commands)


def test_the_configuration():
    resource = {"config": [{"hosts": "a,b", "cores": TRAILING_COMMA}], "noverify": True}
    with old_site(**resource, exclude="0,") as site:
        assert site.run("flux resource list -no {ncores}", check=True).stdout == "2\n"
    with pytest.raises(pytest_flux.PytestFluxError, match="invalid idset cores='0,1,'"):
        pytest_flux.start(broker="embedded", size=2, conf={"resource": resource}).stop()


@pytest.mark.parametrize("ids", [UNORDERED, TRAILING_COMMA])
def test_our_own_methods_accept_both_dialects(engine, ids):
    with pytest_flux.start(broker=engine, size=2) as instance:
        instance.drain(ids)
        assert list(instance.rpc("resource.status")["drain"]) == ["0-1"]


def test_a_pending_job_of_an_older_release_runs_after_a_restart(tmp_path):
    conf = {"pytest-flux": {"flux-version": "0.91.0"}}
    with pytest_flux.start(broker="embedded", statedir=tmp_path, conf=conf) as site:
        job = site.run("flux submit --urgency=0 --requires=rank:0, true", check=True).stdout.strip()
    with pytest_flux.start(broker="embedded", statedir=tmp_path) as instance:
        instance.run(f"flux queue start && flux job urgency {job} default && flux job status {job}", check=True)
