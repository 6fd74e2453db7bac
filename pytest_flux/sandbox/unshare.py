"""A script that does the same as ``unshare --map-current-user --mount --propagation private COMMAND...``.

RHEL 8 has util-linux 2.32, whose unshare(1) can map the user only to root. Its bubblewrap 0.4.0 cannot map root back:
with ``--uid``, it fails and leaves a child that waits forever.
"""

import ctypes
import os  # noqa: TID251 - never runs inside pytest
import signal  # noqa: TID251 - likewise
import sys

_CLONE_NEWNS, _CLONE_NEWUSER = 0x20000, 0x10000000
_MS_REC, _MS_PRIVATE = 0x4000, 0x40000


def _enter_private_namespace() -> None:
    libc, user, group = ctypes.CDLL(None, use_errno=True), os.getuid(), os.getgid()
    _check(libc.unshare(_CLONE_NEWUSER | _CLONE_NEWNS))
    for name, text in {"setgroups": "deny", "uid_map": f"{user} {user} 1", "gid_map": f"{group} {group} 1"}.items():
        with open(f"/proc/self/{name}", "wb") as file:
            file.write(text.encode())
    _check(libc.mount(b"none", b"/", None, ctypes.c_ulong(_MS_REC | _MS_PRIVATE), None))


def _check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _execute(command: list[str]) -> None:
    # Python ignores these signals, and may have set LC_CTYPE. The command must inherit neither change.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    with open("/proc/self/environ", "rb") as file:
        variables = [each.partition(b"=") for each in file.read().split(b"\0")]
    os.execve(command[0], command, {name: value for name, _, value in variables if name})


if __name__ == "__main__":
    try:
        _enter_private_namespace()
    except OSError as error:
        sys.exit(f"cannot create a private mount namespace: {error.strerror}")
    _execute(sys.argv[1:])
