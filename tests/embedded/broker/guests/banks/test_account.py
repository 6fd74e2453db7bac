"""`flux account` prints what flux-accounting printed for the database that was captured.

``account.json`` was recorded with flux-accounting 0.60. To record, run this in an instance whose accounting service
has a new, empty database::

    python -m tests.embedded.broker.guests.banks.test_account
"""

from __future__ import annotations

import json
import shlex
import subprocess
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.embedded.broker.guests import accounting
from pytest_flux.embedded.commands.flux import main
from pytest_flux.embedded.commands.jobs import account
from pytest_flux.launcher.cluster import cluster_config

RECORDING = Path(__file__).with_name("account.json")
SETUP = """add-bank top 1; add-bank --parent-bank=top science 3; add-bank --parent-bank=science physics 5
add-bank --parent-bank=science --priority=2.5 lab 10; add-bank --parent-bank=top empty 2; add-queue batch
add-project unused; add-project fusion; add-user --username=alice --userid=4201 --bank=physics --queues=batch
add-user --username=alice --userid=4201 --bank=lab --shares=4 --max-cores=6 --projects=fusion"""
CAPTURE = "view-user alice; list-queues --json; list-banks --json; list-projects --json"
QUERIES = """view-user alice -J; view-user alice -J --parsable; view-user bob -J; view-user alice --list-banks
list-users; list-users -j -f bank,queues; list-users -B lab,x -o {bank}; list-users -q BAT -f bank; list-users -c 7
list-users --shares=4 -P fus -f bank; list-users -f x; view-bank lab; view-bank x; view-bank top -t; view-bank lab -t
view-bank science -t -P; view-bank top -t -c; view-bank lab -u; view-bank empty -u; view-bank lab -P
view-bank lab -t --fields=bank; view-bank lab -o {shares:>8}; view-bank lab -o {x}; list-banks
list-banks --inactive --json --fields=bank; bank-info -u alice; bank-info -u alice -x lab -n; bank-info -u bob
bank-info -t top; bank-info -t top -v; bank-info -t science -vP; bank-info -T top -P; bank-info -T top -x science
bank-info -r lab -vP; list-projects; list-projects --json --fields=project; list-projects -o {project}
list-projects -o ''; view-project fusion; view-project fusion --parsable; view-project x"""


def split(commands):
    return commands.replace("\n", "; ").split("; ")


@pytest.mark.parametrize("query", split(QUERIES))
def test_query(query, tmp_path, monkeypatch, capfd):
    recorded = json.loads(RECORDING.read_text())
    (tmp_path / "site.json").write_text("".join(recorded[command][1] for command in split(CAPTURE)))
    service = accounting.AccountingService(mock.Mock(), mock.Mock(), cluster_config([str(tmp_path / "site.json")]))
    connect = mock.MagicMock()
    connect().__enter__().rpc = lambda topic, payload: SimpleNamespace(
        get=lambda: service.answer(SimpleNamespace(topic=topic, json=lambda: payload))
    )
    monkeypatch.setattr(account, "connect", connect)
    monkeypatch.setattr(accounting, "_user_name", lambda: "alice")
    monkeypatch.setattr(accounting, "os", SimpleNamespace(getuid=lambda: 4201))
    assert [main(["account", *shlex.split(query)]), *capfd.readouterr()] == recorded[query]


def test_refusals():
    conf = {"banks": {"lab": {"default": True}}}
    with pytest_flux.start(broker="embedded", role="guest", conf=conf) as site:
        assert "requires owner credentials" in site.run("flux account add-bank --parent-bank=root x 1").stderr
        assert "needs flux-accounting" in site.owner.run("flux account add-bank x 1").stderr
        assert "needs flux-accounting" in site.run("flux account view-job-records").stderr
        with pytest.raises(OSError, match="no attribute 'format'"):
            site.rpc("accounting.list_banks", {})
        assert "lab" in site.rpc("accounting.list_banks", {"format": ""})["list_banks"]


def record(command, *, check=False):
    done = subprocess.run(["flux", "account", *shlex.split(command)], capture_output=True, text=True, check=check)
    return [done.returncode, done.stdout, done.stderr]


if __name__ == "__main__":
    for step in split(SETUP):
        record(step, check=True)
    RECORDING.write_text(json.dumps({each: record(each) for each in split(f"{CAPTURE}; {QUERIES}")}, indent=1) + "\n")
