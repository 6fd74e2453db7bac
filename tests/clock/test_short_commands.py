"""Between two short commands, a script can seem idle. An automatic clock must not jump to its time limit then."""

import pytest

import pytest_flux
from pytest_flux.clock import thresholds
from pytest_flux.clock.holds import UNASKED

SCRIPT = """\
#!/bin/sh
for i in $(seq 300); do env true; done
flux run solver
"""


@pytest.mark.slow
def test_a_busy_script_reaches_its_stand_in(monkeypatch):
    get = pytest_flux.Rpc.get

    def get_at_the_wrong_moment(*arguments, **keywords):
        answer = get(*arguments, **keywords)
        if isinstance(answer, dict) and "has_client" in answer:
            # Without our help, few answers to clock.holds would miss the script's work.
            answer["holds"] = [each for each in answer["holds"] if each[0] == UNASKED]
        return answer

    monkeypatch.setattr(pytest_flux.Rpc, "get", get_at_the_wrong_moment)
    monkeypatch.setattr(thresholds, "FIRST_STALL_CHECK", 0.005)
    monkeypatch.setattr(thresholds, "STALL_POLL", 0.005)
    with pytest_flux.start(broker="embedded", clock="auto") as flux:
        solver = flux.program("solver", takes="1h")
        flux.run("flux batch -n1 -t2h --output=kvs", input=SCRIPT, check=True)
        assert (flux.wait_all()[0].status, len(solver.calls)) == ("COMPLETED", 1)
