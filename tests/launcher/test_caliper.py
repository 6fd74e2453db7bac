"""--caliper-profile loads its library into embedded brokers, which are otherwise forked."""

import os
import shutil
import subprocess

import pytest

from tests.postmortem.test_commands import shell


@pytest.mark.skipif(not shutil.which("cc") or not os.path.exists("/proc/self/maps"), reason="needs cc and /proc")
def test_every_broker_has_the_library(tmp_path):
    (tmp_path / "empty.c").write_text("int marker;")
    subprocess.run(["cc", "-shared", "-fPIC", "empty.c", "-o", "libcaliper.so"], cwd=tmp_path, check=True)
    script = "flux exec sh -c 'grep -om1 libcaliper /proc/$(flux getattr broker.pid)/maps'"
    environ = {"LD_LIBRARY_PATH": f"{tmp_path}:{os.environ.get('LD_LIBRARY_PATH', '')}"}
    done = shell("-s2", "--caliper-profile=thread-trace", script=script, cwd=tmp_path, environ=environ)
    assert done.stdout.split() == ["libcaliper"] * 2
