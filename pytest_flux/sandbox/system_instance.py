"""Cover the socket of a Flux system instance, for this process and all its descendants.

Flux connects to that socket if FLUX_URI is not set, so no variable can keep code away that clears its environment. We
move the process into a mount namespace, and mount an empty file system on the socket's directory. Nothing is created
outside the namespace, so even a killed process leaves nothing behind.

An ordinary user needs a user namespace for that, in which the files of all other users belong to ``nobody``. ssh
rejects included configuration files with such an owner, so we mount the user's own copies over them.

Besides the side effects that docs/real-jobs.rst lists, the namespace has these:

* A real Flux distrusts any TMPDIR, and gives jobs ``/tmp`` instead. The plugin prevents that in the jobs of a test's
  instance, but not if the test runs `flux start` without one, or if a nested job clears its environment.
* ``os.getgroups()`` shows the user's other groups as ``nobody``'s. A copy that preserves an ACL with another user or
  group, as `cp -a` does, fails or loses the ACL.
* Rootless podman cannot set up its own namespace, which needs the set-uid program ``newuidmap``.
* Parts of ``/proc``, such as ``environ`` and ``fd``, cannot be read for the user's processes outside the namespace.
* A program that calls ``pytest.main()`` stays inside the namespace afterwards.
"""

from __future__ import annotations

import errno
import shlex
import warnings
from collections.abc import Iterable
from contextlib import suppress
from glob import glob

from pytest_flux.sandbox import SandboxError, unshare
from pytest_flux.sandbox.bubblewrap import find_restriction
from pytest_flux.system.optional_features import O_PATH
from pytest_flux.system.unpatched import open, os

ISOLATE_BY = "PYTEST_FLUX_ISOLATE_BY"
"""The variable that overrides ``flux_isolate_by``, because the right value depends on the machine."""

_MS_RDONLY, _MS_BIND = 0x1, 0x1000
_SSH_CONFIGS = ("/etc/ssh/ssh_config", "~/.ssh/config")


def cover(sockets: Iterable[str]) -> dict[str, int]:
    """Hide the directories of these sockets. For each directory, return a descriptor that still leads to its socket.

    This cannot be undone. Raises SandboxError.
    """
    sockets_by_directory = {os.path.realpath(os.path.dirname(path)): path for path in sockets}
    directories = list(sockets_by_directory)
    try:
        _require_single_thread()
        ssh_files = _read_ssh_files()
        descriptors = {directory: os.open(path, O_PATH) for directory, path in sockets_by_directory.items()}
        # Later mounts of the machine, as by an automounter, must still arrive.
        has_user_namespace = unshare.enter_namespace(unshare.MS_SLAVE)
        if has_user_namespace:
            _replace_files(ssh_files, directories[0])
        for directory in directories:
            unshare.mount("tmpfs", directory, "tmpfs", _MS_RDONLY)
        # A user namespace gives all rights to the user's own files, which only root has had before.
        if has_user_namespace and os.getuid() != 0:
            unshare.drop_capabilities()
    except OSError as error:
        raise SandboxError(
            f"cannot hide the system instance in {directories[0]} from the tests, which needs a user namespace: "
            f"{_explain(error)}. To hide it only from code that keeps its environment variables, set "
            f"{ISOLATE_BY}=variables, or flux_isolate_by = variables in the ini file"
        ) from None
    return descriptors


def _explain(error: OSError) -> str:
    """The kernel's errors for forbidden namespaces mislead."""
    if error.errno in (errno.ENOSPC, errno.EPERM, errno.EACCES) and (setting := find_restriction()):
        return f"they are disabled on this machine, and `sudo sysctl {setting}` would allow them"
    if error.errno == errno.ENOSPC:
        return "the sysctl user.max_user_namespaces or user.max_mnt_namespaces allows no more of them"
    return str(error.strerror or error)


def _require_single_thread() -> None:
    """Linux moves only the calling thread into a namespace. Raises OSError."""
    if len(os.listdir("/proc/self/task")) > 1:
        # Importing NumPy, as some plugins do, starts the threads of OpenBLAS. It stops them when the process forks.
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            child = os.fork()
        if child == 0:
            os._exit(0)
        with suppress(ChildProcessError):
            os.waitpid(child, 0)
    if len(os.listdir("/proc/self/task")) > 1:
        raise OSError("this process already has several threads, as under a debugger")


def _read_ssh_files() -> dict[str, bytes]:
    """The contents of the files that ssh includes in its configuration, and that belong to other users."""
    contents: dict[str, bytes] = {}
    for config in map(os.path.expanduser, _SSH_CONFIGS):
        _read_with_includes(config, os.path.dirname(config), contents)
    return {path: content for path, content in contents.items() if os.stat(path).st_uid != os.getuid()}


def _read_with_includes(path: str, base: str, contents: dict[str, bytes]) -> None:
    """Add a file of ssh_config(5) and those that it includes. Relative names start at ``base``."""
    path = os.path.realpath(path)
    if path in contents or not os.path.isfile(path) or not os.access(path, os.R_OK):
        return
    with open(path, "rb") as file:
        contents[path] = file.read()
    for line in os.fsdecode(contents[path]).splitlines():
        # It is for ssh to report a malformed line.
        with suppress(ValueError):
            keyword, *patterns = shlex.split(line.replace("=", " ", 1), comments=True)
            if keyword.lower() == "include":
                for pattern in patterns:
                    for included in glob(os.path.join(base, os.path.expanduser(pattern))):
                        _read_with_includes(included, base, contents)


def _replace_files(contents: dict[str, bytes], scratch: str) -> None:
    """Mount a copy over each of these files. The copies live in a new file system on ``scratch``."""
    unshare.mount("tmpfs", scratch, "tmpfs", 0)
    for number, (path, content) in enumerate(contents.items()):
        copy = f"{scratch}/{number}"
        with open(copy, "wb") as file:
            file.write(content)
        os.chmod(copy, 0o444)
        unshare.mount(copy, path, "none", _MS_BIND)
