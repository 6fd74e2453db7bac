"""The messages of real shells: those of lines that could not run, and harmless ones."""

import shutil
import subprocess

import pytest

from pytest_flux.instance.history.missing_programs import remedy_for, remedy_for_task, remedy_in_script
from pytest_flux.instance.history.shell_errors import parse_shell_error, shell_of, unlabeled_lines
from tests.instance.history.broken_scripts import BROKEN, BROKEN_EVERYWHERE

HARMLESS_IN_SH = """\
sh -c 'kill -9 $$'; true & wait; kill $!; kill %3; wait 1; wait %2
ulimit -n 50; ulimit -n 60; type absent; hash absent; unalias absent; ls absent; rm absent
export LC_ALL=xx_YY; x=$(printf 'a\\0b'); echo "$0: line 3: starting" >&2
trap '' PIPE; while printf a; do :; done | true
PS4='+ $0: line $LINENO: '; set -x; cd /; export A=1; true x: command not found
"""


@pytest.fixture(params=BROKEN)
def shell(request):
    if shutil.which(request.param) is None:
        pytest.skip(f"{request.param} is not installed")
    return request.param


@pytest.fixture
def find_errors(shell):
    name = shell_of(["flux", "broker"], f"#!/usr/bin/env {shell}\n")
    return lambda text: [error for line in unlabeled_lines(text) if (error := parse_shell_error(line, name))]


@pytest.fixture
def stderr_of(shell, tmp_path):
    for name, interpreter in ("no-interpreter", "/absent/sh"), ("no-env-interpreter", "/usr/bin/env absent"):
        (tmp_path / name).write_text(f"#!{interpreter}\n")
        (tmp_path / name).chmod(0o700)
    (tmp_path / "not-executable").write_text("absent\n")

    def run(line):
        (tmp_path / "job script").write_text(f"{line}\ntrue\n")
        command, environ = [shutil.which(shell), tmp_path / "job script"], {"PATH": "/usr/bin:/bin"}
        done = subprocess.run(command, cwd=tmp_path, env=environ, input=b"", capture_output=True, check=False)
        return done.stderr.decode()

    return run


def test_a_line_that_cannot_run(shell, stderr_of, find_errors):
    printed = {line: stderr_of(line) for line in (BROKEN_EVERYWHERE + BROKEN[shell]).split("\n")}
    assert {line: text for line, text in printed.items() if not find_errors(text)} == {}


def test_harmless_messages(shell, stderr_of, find_errors):
    lines = "kill %3\nrm -f *.absent\nsh -c 'kill -9 $$'" if shell == "tcsh" else HARMLESS_IN_SH
    printed = "".join(map(stderr_of, lines.splitlines()))
    assert "kill" in printed
    assert find_errors(printed) == []


def test_the_missing_program_is_named(shell, stderr_of, find_errors):
    source = "source" if shell == "tcsh" else "."
    for line in ("absent", f"{source} ./not-executable", "./no-env-interpreter"):
        assert [error.missing for error in find_errors(stderr_of(line))] == ["absent"]
    assert [error.missing for error in find_errors(stderr_of("cat < absent"))] == [""]


def test_other_programs_also_print_line_numbers(find_errors):
    text = """\
input.dat: line 3: unknown keyword ignored
run.py:3: RuntimeWarning: divide by zero encountered in log
main.c:12:5: warning: division by zero
12:30:01: Permission denied: retrying
rank: 3: test: passed
warning: cache: not found
job.sh: fork: retry: Resource temporarily unavailable
"""
    assert find_errors(text) == []


def test_only_a_program_gets_a_stand_in():
    for name in ("source", "[[", "export", "setenv", "-n4", "--out=a/b", "X=4", "THREADS", "4", "$'\\r'", ""):
        assert "program(" not in remedy_in_script(name, ())
    assert "program(" not in remedy_for_task("X=4", ()) + remedy_for_task("./app input", ())
    for name in ("module", "rocm-smi", "g++", "my-build/app"):
        assert f"program({name!r})" in remedy_in_script(name, ())


def test_a_path_of_the_site_needs_the_sandbox(stderr_of, find_errors, tmp_path):
    for line in ("cd {}/run", "echo > {}/run/out", "{}/bin/app"):
        for directory in ("/absent/scratch", tmp_path):
            [error] = find_errors(stderr_of(line.format(directory)))
            assert ("a path of the site" in remedy_for(error, ())) == (directory != tmp_path), error
