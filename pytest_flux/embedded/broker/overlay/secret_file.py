"""The secret that a parent writes for its children into a file next to its socket, if brokers boot without PMI."""

from __future__ import annotations

import os

_SIZE = 16


def secret_path(socket_path: str) -> str:
    """The path of the file with the secret, for the socket at ``socket_path``."""
    return f"{socket_path}.secret"


def write_secret(path: str) -> str:
    """Create a secret, and write it to a new file with mode 0600. Raises OSError."""
    secret = os.urandom(_SIZE).hex()
    remove_secret(path)
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        os.write(fd, secret.encode())
    finally:
        os.close(fd)
    return secret


def read_secret(path: str) -> str:
    """Read the secret from a file; "" if that is not possible."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
    except OSError:
        return ""
    try:
        return os.read(fd, 4 * _SIZE).decode("ascii", "replace")
    except OSError:
        return ""
    finally:
        os.close(fd)


def remove_secret(path: str) -> None:
    """Remove the file with the secret, if it exists."""
    try:
        os.unlink(path)
    except OSError:
        return
