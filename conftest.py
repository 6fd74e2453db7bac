"""What every test of this repository runs with: a runner of inner sessions, and the checks around each test."""

from __future__ import annotations

import os
import re
import signal
import sys
import tempfile

import pytest

# By itself, pytest rewrites assertions only in test modules, conftests and plugins. This adds the helper modules.
pytest.register_assert_rewrite("tests")

pytest_plugins = [
    "pytester",
    "tests.private_home",
    "tests.slow_callbacks",
    "tests.leaks",
    "tests.time_limit",
    "tests.skip_summary",
    "tests.login_node",
    "tests.sampling",
]

# Containers often set it. Tests start over a thousand Python processes; without compiled files each would compile
# all it imports again, which takes longer than what is tested.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Many tests put tmp_path into shell commands unquoted, so a space in TMPDIR would make them write outside it.
# tests/machines/ checks that the product itself copes with such paths.
if re.search(r"[^\w@+./-]", os.path.realpath(tempfile.gettempdir())):
    tempfile.tempdir = os.environ["TMPDIR"] = "/tmp"

# A shell starts programs in the background with SIGINT ignored, and nohup(1) ignores SIGHUP. What tests start would
# inherit that, and never end. A handler is not inherited, even if it does nothing.
if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)
