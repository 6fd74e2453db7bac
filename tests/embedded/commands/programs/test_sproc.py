"""`flux sproc`."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.embedded.commands.flux import main
from pytest_flux.protocol import changes
from tests.client.scripted_broker import ScriptedBroker


def test_ps_takes_the_formats_of_flux(bed: ScriptedBroker, capsys) -> None:
    processes = [{"pid": 7, "state": "R", "cmd": "sleep"}, {"pid": 80, "state": "Z", "cmd": "sh", "label": "mine"}]
    bed.on("rexec.list", {"rank": 0, "procs": processes})
    assert main(["sproc", "ps", "-o", "sort:-pid {pid:>3d} +:{label} {cmd:.3+}"]) == 0
    assert capsys.readouterr().out == "PID LABEL COMMAND\n 80 mine  sh\n  7 -     sl+\n"


@pytest.mark.slow
@pytest.mark.since(changes.PROCESS_FLAGS)
def test_ps_shows_how_processes_were_started(engine) -> None:
    with pytest_flux.start(broker=engine, size=2) as instance:
        instance.run("flux exec -r1 --bg --waitable --label=nap sleep 60", check=True)
        header, *lines = instance.run("flux exec -r1 flux sproc ps", check=True).stdout.splitlines()
    assert header.split() == ["PID", "ST", "FLAGS", "LABEL", "COMMAND"]
    assert sorted(line.split()[1:] for line in lines) == [
        ["R", "bg,waitable", "nap", "sleep"],
        ["R+", "-", "-", "flux", "sproc"],
    ]


@pytest.mark.slow
def test_an_older_site_has_no_flags() -> None:
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.89.0"}}) as site:
        site.run("flux exec -r0 --bg sleep 60", check=True)
        assert site.rpc("rexec.list")["procs"][-1].keys() == {"pid", "cmd", "label", "state"}
        assert site.run("flux sproc ps", check=True).stdout.split()[:4] == ["PID", "ST", "LABEL", "COMMAND"]
        assert "Unknown format field: flags" in site.run("flux sproc ps -o {flags}").stderr


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_bindings_that_predate_the_flags_list_processes() -> None:
    program = "import flux.subprocess as s, flux; print(s.list(flux.Flux()).get_processes()[-1].label)"
    with pytest_flux.start(broker="embedded") as instance:
        instance.run("flux exec -r0 --bg --label=nap sleep 60", check=True)
        assert instance.run(["flux", "python", "-c", program], check=True).stdout == "nap\n"
