"""A process is replaced by the program that execvp(3) would choose."""

import subprocess
import sys


def test_a_script_without_an_interpreter_line_hides_later_programs(tmp_path):
    for name, text in (("first", "echo first $1"), ("second", "#!/bin/sh\necho second $1")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "tool").write_text(text)
        (tmp_path / name / "tool").chmod(0o755)
    code = (
        "import sys; from pytest_flux.system.execute import execute; "
        "execute('tool', ['tool', 'word'], {'PATH': sys.argv[1]})"
    )
    path = f"{tmp_path}/missing:{tmp_path}/first:{tmp_path}/second"
    assert subprocess.check_output([sys.executable, "-c", code, path]) == b"first word\n"
