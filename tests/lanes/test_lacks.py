"""An imitated platform takes away what docs/maintaining/lanes.rst says."""

import subprocess
import sys

from tests.lanes.support import ROOT


def test_macos_has_no_proc_and_no_subreapers():
    program = """
from tests.lanes import lacks
lacks.take_away("macos-like")
from pytest_flux.system.load import take_sample
from pytest_flux.system.optional_features import become_subreaper
from pytest_flux.system.process_table import has_proc
print(has_proc(), become_subreaper(), take_sample((), ()).own)
"""
    output = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True, timeout=60)
    assert output == "False False {}\n"
