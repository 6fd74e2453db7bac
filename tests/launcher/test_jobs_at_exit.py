"""Jobs that are still running when the initial program exits."""

import pytest

import pytest_flux
from tests.embedded.postmortem.instances import shell


@pytest.mark.parametrize("option", ["--wait-event=start", "--urgency=0"])
def test_only_canceled_jobs_are_reported(option, tmp_path):
    done = shell("-s1", script=f"flux submit {option} sleep 600", cwd=tmp_path)
    assert done.code == 0
    assert ("flux-cancel: Canceled 1 job (0 errors)" in done.stderr) == (option == "--wait-event=start")


def test_the_log_of_a_test_has_no_error():
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit("sleep 600").wait("RUN")
    assert "cleanup" in flux.log
    assert "Canceled" not in flux.log
