"""Input from a pipe that `flux job attach` still has when the job has finished."""

from __future__ import annotations

import os
import select
import socket
import subprocess
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.embedded.commands.jobs import piped_input


@pytest.fixture(params=["pipe", "socket"])
def writer(request, monkeypatch):
    """The other end of the command's stdin."""
    reader, writer = os.pipe() if request.param == "pipe" else (end.detach() for end in socket.socketpair())
    monkeypatch.setattr(piped_input, "_STDIN", reader)
    with open(reader, "rb"), open(writer, "wb") as file:
        yield file


@pytest.mark.parametrize(("held", "unread"), [(b"id\n", 0), (b"", 3), (b"", 0)])
def test_a_little_input_is_late_once_the_pipe_is_closed(writer, monkeypatch, held, unread):
    monkeypatch.setattr(piped_input.pedantic, "is_enabled", lambda: True)
    piped = piped_input.PipedInput(mock.Mock(), "", mock.Mock())
    if held:
        piped.feed(held)
    assert not piped.has_data_to_send(unread)
    assert piped.has_data_to_send(select.PIPE_BUF)
    writer.close()
    assert piped.has_data_to_send(unread) == bool(held or unread)


@pytest.mark.slow
@pytest.mark.parametrize("is_closed", [False, True])
def test_attach_to_a_finished_job(is_closed):
    with pytest_flux.start(broker="embedded", pedantic=True) as flux:
        job = flux.submit(["true"])
        job.wait()
        # How much the command has read by the end of the job's log varies.
        for _ in range(10):
            reader, writer = os.pipe()
            with open(reader, "rb") as stdin, open(writer, "wb", buffering=0) as pipe, flux.environ():
                pipe.write(b"the next id\n")
                if is_closed:
                    pipe.close()
                command = ["flux", "job", "attach", str(int(job.id))]
                done = subprocess.run(command, stdin=stdin, capture_output=True, timeout=60, check=False)
            assert (done.returncode, b"stdin not accepted by job" in done.stderr) == (is_closed, is_closed)
