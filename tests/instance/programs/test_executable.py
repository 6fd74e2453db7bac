"""The files of a stand-in, and its place on PATH."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from pytest_flux.environment.login_shell import kept_directories
from pytest_flux.environment.stand_ins.search_path import add_to_path, remove_from_path
from pytest_flux.instance.programs.executable import check_name, write_executable
from pytest_flux.instance.programs.server import Server
from pytest_flux.system.directories import make_socket_directory


@pytest.mark.parametrize("name", [None, "", ".", "..", "a\0b", "a/", "a/..", "flux", "/bin/flux"])
def test_invalid_names(name):
    with pytest.raises((TypeError, ValueError), match=r"^program\("):
        check_name(name)


def test_adding_and_removing_restores_the_environment():
    original = {"PATH": "/bin", "BASH_ENV": "/site/init"}
    environ = dict(original)
    for directory in ("/a", "/b", "/a"):
        add_to_path(environ, directory)
    assert (environ["PATH"], kept_directories(environ)) == ("/a:/b:/bin", ["/a", "/b"])
    for directory in ("/a", "/b"):
        remove_from_path(environ, directory)
    assert environ == original


@pytest.mark.parametrize("name", ["with blank, = and '", "long" * 40])
def test_an_interpreter_that_does_not_fit_into_the_first_line(tmp_path, monkeypatch, name):
    (tmp_path / name).symlink_to(sys.executable)
    monkeypatch.setattr(sys, "executable", str(tmp_path / name))

    def answer(request):
        os.close(request.stdin)
        return [], [], ("", b"", 0, 3, repr(request.argv).encode(), b"", {}, False), {}

    directory = make_socket_directory()
    server = Server(f"{directory}/socket", answer, print)
    try:
        write_executable(f"{tmp_path}/bin/it's", f"{directory}/socket", [])
        done = subprocess.run([f"{tmp_path}/bin/it's", "-c"], stdin=subprocess.DEVNULL, capture_output=True)
    finally:
        server.close()
        os.rmdir(directory)
    assert (done.returncode, done.stdout) == (3, b"""["it's", '-c']""")
    assert (tmp_path / "bin/it's").read_text().startswith("#!/bin/sh\n")


def test_a_directory_without_executables(tmp_path, monkeypatch):
    monkeypatch.setattr("pytest_flux.instance.programs.executable.os.chmod", lambda *_: None)
    write_executable(f"{tmp_path}/first/solver", "socket", [])
    assert os.access(f"{tmp_path}/first/solver", os.X_OK)
    monkeypatch.setattr("pytest_flux.instance.programs.executable._LAUNCHER", __file__)
    with pytest.raises(PermissionError, match="change TMPDIR"):
        write_executable(f"{tmp_path}/second/solver", "socket", [])
