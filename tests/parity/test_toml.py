"""Brokers read TOML 1.0, whichever version the Python's own parser knows."""

import subprocess
import sys

import pytest

from tests.parity.differences import differs

pytestmark = pytest.mark.slow


def start_with(engine, path, text):
    path.write_text(text)
    command = [sys.executable, "-m", "pytest_flux", f"--broker={engine}", "-s1", f"--config-path={path}", "true"]
    return subprocess.run(command, env=engine.environ(), capture_output=True, text=True, timeout=120)


@pytest.mark.parametrize("text", ["a = {\n  b = 1\n}\n", 'a = "\\x41"\n', 'a = "\\e"\n', "a = 2020-01-01T10:00Z\n"])
def test_the_syntax_of_toml_1_1_is_rejected(engine, tmp_path, text):
    done = start_with(engine, tmp_path / "site.toml", text)
    assert (done.returncode, "Config file error" in done.stderr) == (1, True), done.stderr


def test_a_trailing_comma_in_an_inline_table(engine, tmp_path):
    done = start_with(engine, tmp_path / "site.toml", "a = { b = 1, }\n")
    assert bool(done.returncode) == differs(engine, "no trailing comma in an inline table"), done.stderr
