"""The system calls for mount namespaces.

As a script, this module does the same as ``unshare --map-current-user --mount --propagation private COMMAND...``.

RHEL 8 has util-linux 2.32, whose unshare(1) can map the user only to root. Its bubblewrap 0.4.0 cannot map root back:
with ``--uid``, it fails and leaves a child that waits forever.
"""

import ctypes
import os  # noqa: TID251 - runs before any test
import signal  # noqa: TID251 - likewise
import sys

MS_PRIVATE, MS_SLAVE = 0x40000, 0x80000
_MS_REC = 0x4000
_CLONE_NEWNS, _CLONE_NEWUSER = 0x20000, 0x10000000
_CAPABILITY_VERSION_3 = 0x20080522


def enter_namespace(propagation: int) -> bool:
    """Enter a new mount namespace. Return whether that has needed a user namespace too. Raises OSError."""
    libc, user, group = _libc(), os.getuid(), os.getgid()
    needs_user_namespace = bool(libc.unshare(_CLONE_NEWNS) != 0)
    if needs_user_namespace:
        _check(libc.unshare(_CLONE_NEWUSER | _CLONE_NEWNS))
        maps = {"setgroups": "deny", "uid_map": f"{user} {user} 1", "gid_map": f"{group} {group} 1"}
        for name, text in maps.items():
            with open(f"/proc/self/{name}", "wb") as file:
                file.write(text.encode())
    # Without this, our mounts could appear on the whole machine.
    mount("none", "/", "none", _MS_REC | propagation)
    return needs_user_namespace


def mount(source: str, target: str, kind: str, flags: int) -> None:
    """Attach a file system, or change a mount. Raises OSError."""
    _check(_libc().mount(os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags), None))


def drop_capabilities() -> None:
    """Give up the rights that come with a new user namespace. Raises OSError."""
    header, no_capabilities = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0), (ctypes.c_uint32 * 6)()
    _check(_libc().capset(header, no_capabilities))


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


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
        enter_namespace(MS_PRIVATE)
    except OSError as error:
        sys.exit(f"cannot create a private mount namespace: {error.strerror}")
    _execute(sys.argv[1:])
