"""What we have in place of the functions of the module `socket`."""

from __future__ import annotations

import os
import socket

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
