"""The descriptors of a process."""

from __future__ import annotations

import subprocess
import sys
from unittest import mock

import pytest

from pytest_flux.system import current_process

NO_PROC = """
listdir = os.listdir
def no_proc(path): return listdir("/no/such/directory" if path.startswith(("/dev/fd", "/proc")) else path)
os.listdir = no_proc
"""


@pytest.mark.parametrize("lacking", ["", NO_PROC], ids=["all", "no /proc"])
def test_all_descriptors_but_one_are_closed(lacking: str) -> None:
    code = f"""
import os, fcntl
{lacking}
from pytest_flux.system.current_process import close_all_but, open_descriptors
high = fcntl.fcntl(0, fcntl.F_DUPFD, 200)
kept = os.dup(0)
others = [os.dup(0) for _ in range(3)]
close_all_but(kept)
assert open_descriptors() == [0, 1, 2, kept], open_descriptors()
"""
    subprocess.run([sys.executable, "-c", code], check=True, stdin=subprocess.DEVNULL)


def test_a_group_has_exited_if_another_user_has_its_id(monkeypatch: pytest.MonkeyPatch) -> None:
    system = mock.Mock(**{"kill.side_effect": PermissionError, "strerror.return_value": "gone"})
    monkeypatch.setattr(current_process, "os", system)
    with pytest.raises(ProcessLookupError):
        current_process.signal_leaderless_group(12345, 15)
    system.killpg.assert_not_called()
