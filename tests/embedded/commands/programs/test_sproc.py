"""`flux sproc`."""

from __future__ import annotations

from pytest_flux.embedded.commands.flux import main
from tests.client.scripted_broker import ScriptedBroker


def test_ps_takes_the_formats_of_flux(bed: ScriptedBroker, capsys) -> None:
    processes = [{"pid": 7, "state": "R", "cmd": "sleep"}, {"pid": 80, "state": "Z", "cmd": "sh", "label": "mine"}]
    bed.on("rexec.list", {"rank": 0, "procs": processes})
    assert main(["sproc", "ps", "-o", "sort:-pid {pid:>3d} +:{label} {cmd:.3+}"]) == 0
    assert capsys.readouterr().out == "PID LABEL COMMAND\n 80 mine  sh\n  7 -     sl+\n"
