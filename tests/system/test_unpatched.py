"""The copies of the standard library, which patches do not reach."""

from __future__ import annotations

import builtins
import io
import os
import subprocess
import sys
import time
from unittest import mock

import pytest

from pytest_flux.system import unpatched


def test_functions_written_in_python_do_not_see_patches(tmp_path):
    top = str(tmp_path / "a")
    broken = mock.Mock(side_effect=AssertionError)
    with (
        mock.patch.multiple(os, mkdir=broken, stat=broken, lstat=broken, open=broken, rmdir=broken, scandir=broken),
        mock.patch.object(builtins, "open", broken),
        mock.patch.object(io, "open", broken),
    ):
        unpatched.os.makedirs(f"{top}/b")
        descriptor, path = unpatched.tempfile.mkstemp(dir=top)
        with unpatched.os.fdopen(descriptor, "w") as file:
            file.write("text")
        unpatched.shutil.copyfile(path, f"{top}/b/copy")
        with unpatched.open(f"{top}/b/copy") as file:
            assert file.read() == "text"
        assert unpatched.os.path.isdir(f"{top}/b")
        unpatched.shutil.rmtree(top)
    assert not os.path.exists(top)


def test_programs_do_not_see_patches():
    broken = mock.Mock(side_effect=AssertionError)
    with (
        mock.patch.multiple(os, pipe=broken, read=broken, waitpid=broken, kill=broken),
        mock.patch.multiple(subprocess.Popen, wait=broken, communicate=broken),
        mock.patch.object(subprocess, "Popen", broken),
    ):
        assert unpatched.subprocess.run(["echo", "hi"], capture_output=True).stdout == b"hi\n"
        with pytest.raises(subprocess.TimeoutExpired):
            unpatched.subprocess.run(["sleep", "100"], timeout=0.01)


def test_clocks_escape_time_machine():
    time_machine = pytest.importorskip("time_machine")
    before = time.time()
    with time_machine.travel(1000, tick=False):
        assert time.time() == 1000
        assert unpatched.time.time() >= before


def test_the_environment_is_shared(monkeypatch):
    monkeypatch.setenv("SOME_NAME", "value")
    assert unpatched.os.getenv("SOME_NAME") == "value"
    with mock.patch("os.environ", {"OTHER_NAME": "other"}):
        # Python optimizes a line once it has run a few times.
        for _ in range(1000):
            assert dict(unpatched.os.environ) == {"OTHER_NAME": "other"}


def test_other_programs_get_the_real_modules_on_demand():
    program = """if True:
        import sys
        from pytest_flux.system.unpatched import os
        assert os is sys.modules["os"] and "subprocess" not in sys.modules
    """
    subprocess.run([sys.executable, "-c", program], check=True)
