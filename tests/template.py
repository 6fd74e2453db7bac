"""The program of a template: see ``tests/warm.py``."""

from __future__ import annotations

import marshal
import os
import signal
import socket
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, cast

import pytest

if TYPE_CHECKING:
    import subprocess

    from pytest_flux.launcher.forkserver import ForkServer

_LENGTH = 4
"""Bytes of a length or a wait status in a message."""

_EVERYTHING = """
import pytest

@pytest.mark.flux(size=[1, 2])
def test(flux_instance):
    assert flux_instance.run("flux getattr size").stdout == f"{flux_instance.size}\\n"
    assert flux_instance.submit(["true"]).result().success
"""
"""What the template runs itself. A module that this does not need is imported by each session that needs it."""


def serve(descriptor: int) -> int:
    """Fork a session for each request. Return 0 at the end, and the exit code of the session in each fork."""
    connection = socket.socket(fileno=descriptor)
    os.set_inheritable(descriptor, False)
    path = sys.path[1:]
    _import_everything()
    # Else each fork would write what the session above has left in the buffer.
    sys.stdout.flush()
    # ^C is for the sessions. Without them, the outer session closes the connection.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while True:
        header, descriptors, _, _ = socket.recv_fds(connection, _LENGTH, 2)
        if not header:
            return 0
        request = connection.recv(int.from_bytes(header, "big"), socket.MSG_WAITALL)
        pid = os.fork()
        if pid == 0:
            signal.signal(signal.SIGINT, signal.default_int_handler)
            connection.close()
            for each, standard in zip(descriptors, (1, 2), strict=True):
                os.dup2(each, standard)
                os.close(each)
            arguments, environ, directory = marshal.loads(request)
            return _run(arguments, environ, directory, path)
        for each in descriptors:
            os.close(each)
        connection.sendall(os.waitpid(pid, 0)[1].to_bytes(_LENGTH, "big"))


def _import_everything() -> None:
    """Run a session, which imports modules as those to come will need them: by pytest, assertions rewritten."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "test_everything.py").write_text(_EVERYTHING)
        arguments = [f"--rootdir={directory}", f"--basetemp={directory}/base", "-p", "no:cacheprovider", directory]
        code = pytest.main(["--flux-broker=embedded", *arguments])
        assert code == 0, f"the session of the template ended with {code!r}"
    from pytest_flux.launcher import warm_python

    warm_python.preload()


def _run(arguments: list[str], environ: dict[str, str], directory: str, path: list[str]) -> int:
    """Be an inner session, as ``python -m pytest ARGUMENTS`` would be."""
    from pytest_flux.launcher import forkserver

    os.environ.clear()
    os.environ.update(environ)
    os.chdir(directory)
    tempfile.tempdir = None
    forkserver._servers.append(_fork_server())
    sys.path[:] = [directory, *filter(None, environ.get("PYTHONPATH", "").split(os.pathsep)), *path]
    sys.argv[:] = [pytest.__file__, *arguments]
    return pytest.main()


def _fork_server() -> ForkServer:
    """A fork server that has its modules from the template."""
    from pytest_flux.launcher import forkserver

    class Forked(forkserver.ForkServer):
        def __init__(self) -> None:
            self._socket, theirs = socket.socketpair()
            pid = os.fork()
            if pid == 0:
                self._socket.close()
                os.setsid()
                os.chdir("/")
                forkserver.serve(theirs.detach(), "")
            theirs.close()
            self._process = cast("subprocess.Popen[bytes]", _Child(pid))

    return Forked()


class _Child:
    """What a fork server asks its process."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        return self._wait(os.WNOHANG)

    def wait(self) -> int | None:
        return self._wait(0)

    def kill(self) -> None:
        if self.poll() is None:
            os.kill(self._pid, signal.SIGKILL)

    def _wait(self, options: int) -> int | None:
        if self.returncode is None:
            pid, status = os.waitpid(self._pid, options)
            if pid:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode


if __name__ == "__main__":
    sys.exit(serve(int(sys.argv[1])))
