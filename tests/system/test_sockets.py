"""What we have in place of the functions of the module `socket`."""

from __future__ import annotations

import os
import socket
import subprocess
import sys

import pytest

from pytest_flux.system import sockets
from pytest_flux.system.sockets import peer_credentials, receive_descriptors, send_descriptors, socketpair


def test_descriptors_come_with_the_data() -> None:
    ours, theirs = socketpair()
    reading, writing = os.pipe()
    assert send_descriptors(ours, b"abc", [reading, writing]) == 3
    data, received = receive_descriptors(theirs, 10, 2)
    assert data == b"abc"
    os.write(received[1], b"through the copy")
    assert os.read(reading, 100) == b"through the copy"
    for descriptor in (reading, writing, *received):
        os.close(descriptor)
    ours.close()
    assert receive_descriptors(theirs, 10, 2) == (b"", [])
    theirs.close()


def test_the_standard_library_understands_us() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs, open(os.devnull) as file:
        socket.send_fds(ours, [b"x"], [file.fileno()])
        data, received = receive_descriptors(theirs, 10, 1)
        assert (data, len(received)) == (b"x", 1)
        os.close(received[0])
        assert peer_credentials(ours) == (os.getuid(), os.getpid())


def test_a_failed_send_keeps_no_view_of_the_buffer() -> None:
    ours, theirs = socketpair()
    theirs.close()
    buffer = bytearray(b"request")
    with pytest.raises(BrokenPipeError) as kept:
        ours.send(memoryview(buffer)[:4])
    ours.close()
    buffer += b" and another"
    assert kept.value.__traceback__ is not None


def test_a_default_timeout_does_not_apply() -> None:
    socket.setdefaulttimeout(30)
    try:
        ends = [*sockets.socketpair(), sockets.socket(sockets.AF_UNIX, sockets.SOCK_STREAM)]
    finally:
        socket.setdefaulttimeout(None)
    states = [(end.gettimeout(), os.get_blocking(end.fileno())) for end in ends]
    for end in ends:
        end.close()
    assert states == [(None, True)] * 3


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
@pytest.mark.usefixtures("no_coverage")
def test_a_user_id_is_unsigned() -> None:
    program = """if True:
        import os
        from pytest_flux.system import sockets
        try:
            os.setuid(3_000_000_000)
        except OSError:
            os._exit(77)
        print(sockets.peer_credentials(sockets.socketpair()[0])[0])
    """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    if done.returncode == 77:
        pytest.skip("this user namespace has no such user id")
    assert (done.stdout, done.stderr) == ("3000000000\n", "")
