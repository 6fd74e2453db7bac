"""The command that reaches a broker on another host: ssh starts `flux relay` there.

The PATH of a remote login lacks a Flux from a module, Spack, conda or a virtual environment. So, like flux-core's ssh
connector, we look in the instance's ``RUNDIR/bin``, in the directory of our local `flux` and in the system's
directories, and forward LD_LIBRARY_PATH. Unlike it, we keep the login's PATH, and quote paths for the login's shell.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping

from pytest_flux.system.unpatched import os, shutil


def ssh_command(uri: str, environ: Mapping[str, str]) -> list[str]:
    """The command line for ``ssh://[USER@]HOST[:PORT]/PATH``. Raises ValueError for any other URI."""
    place, slash, path = uri.removeprefix("ssh://").partition("/")
    host, colon, port = place.rpartition(":")
    if not colon:
        host, port = place, ""
    # csh cannot quote a newline in the way that sh does.
    if not slash or not path or "\n" in path or not host or host.startswith("-") or (colon and not port.isdigit()):
        raise ValueError(f"cannot connect to {uri!r}: expected ssh://[USER@]HOST[:PORT]/PATH")
    ports = ["-p", port] if port else []
    path = f"/{path}"
    return [environ.get("FLUX_SSH") or "ssh", *ports, host, *_remote_flux(path, environ), "relay", _quote(path)]


def _remote_flux(path: str, environ: Mapping[str, str]) -> list[str]:
    """The words with which the remote shell starts the `flux` for the socket at ``path``."""
    given = environ.get("FLUX_SSH_RCMD", "").split()
    if len(given) > 1:
        # This may be shell code, such as `module load flux; flux`, which env cannot run.
        return given
    settings = []
    if not given:
        places = [_quote(os.path.join(os.path.dirname(path), "bin")), '"$PATH"']
        if local := shutil.which("flux", path=environ.get("PATH", os.defpath)):
            places.append(_quote(os.path.dirname(os.path.abspath(local))))
        settings.append(f"PATH={':'.join(places)}:/bin:/usr/bin")
    if libraries := environ.get("LD_LIBRARY_PATH"):
        settings.append(f"LD_LIBRARY_PATH={_quote(libraries)}")
    return ["env", *settings, *(given or ["flux"])] if settings else given


def _quote(word: str) -> str:
    # csh expands `!` even inside single quotes.
    return shlex.quote(word).replace("!", r"'\!'")
