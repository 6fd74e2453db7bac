"""The command that reaches a broker on another host: ssh starts `flux relay` there.

A URI is untrusted, because the owner of a job can put any URI into its memo. So it must not choose the program that
runs, and may have only characters that mean nothing to ssh or to a shell, as in flux-core's ssh connector.

The PATH of a remote login lacks a Flux from a module, Spack, conda or a virtual environment. So, like that connector,
we also look in the directory of our local `flux` and in the system's directories, and forward LD_LIBRARY_PATH. Unlike
it, we keep the login's PATH, and quote these directories for the login's shell.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Mapping

from pytest_flux.system.package import OWN_COMMANDS
from pytest_flux.system.unpatched import os, shutil

_NAME = r"[\w.][\w.-]*"
_ADDRESS = re.compile(
    rf"ssh://(?P<host>(?:{_NAME}@)?{_NAME})(?::(?P<port>\d+))?(?P<path>/[^-].*)", re.ASCII | re.DOTALL
)
# The letter begins a job id, as in the run directory of a nested instance. Match its bytes, which the locale may have
# decoded as other characters.
_PLAIN_PATH = re.compile(r"(?:[\w/.+,@%=-]|ƒ)*".encode())


def ssh_command(uri: str, environ: Mapping[str, str]) -> list[str]:
    """The command line for ``ssh://[USER@]HOST[:PORT]/PATH``. Raises ValueError for any other URI."""
    address = _ADDRESS.fullmatch(uri)
    if address is None:
        raise ValueError(f"cannot connect to {uri!r}: expected ssh://[USER@]HOST[:PORT]/PATH")
    host, port, path = address.group("host", "port", "path")
    if not _is_plain(path):
        raise ValueError(
            f"cannot connect to {uri!r}: the path may contain only ASCII letters, digits, /._-+,@%= and job ids; "
            "start the instance with another TMPDIR"
        )
    ports = ["-p", port] if port else []
    return [environ.get("FLUX_SSH") or "ssh", *ports, host, *_remote_flux(path, environ), "relay", path]


def _remote_flux(path: str, environ: Mapping[str, str]) -> list[str]:
    """The words with which the remote shell starts the `flux` for the socket at ``path``."""
    given = environ.get("FLUX_SSH_RCMD", "").split()
    if len(given) > 1:
        # This may be shell code, such as `module load flux; flux`, which env cannot run.
        return given
    settings = [] if given else _search_settings(path, environ)
    if libraries := environ.get("LD_LIBRARY_PATH"):
        settings.append(f"LD_LIBRARY_PATH={_quote(libraries)}")
    return ["env", *settings, *(given or ["flux"])] if settings else given


def _search_settings(path: str, environ: Mapping[str, str]) -> list[str]:
    """The variables with which the remote `env` finds a `flux`."""
    places = '"$PATH"'
    if environ.get("FLUX_USE_SSH_RUNDIR_PATH") == "1":
        places = f"{os.path.dirname(path)}/bin:{places}"
    if local := shutil.which("flux", path=environ.get("PATH", os.defpath)):
        return [f"PATH={places}:{_quote(os.path.dirname(os.path.abspath(local)))}:/bin:/usr/bin"]
    # Without a `flux` on PATH, the local one is that of this package.
    return [f"PATH={places}:/bin:/usr/bin:{_quote(OWN_COMMANDS)}", f"PYTEST_FLUX_PYTHON={_quote(sys.executable)}"]


def _is_plain(path: str) -> bool:
    return _PLAIN_PATH.fullmatch(os.fsencode(path)) is not None


def _quote(paths: str) -> str:
    """Quote a list of paths only if a shell needs that: FLUX_SSH may name a wrapper that runs the words directly."""
    if all(map(_is_plain, paths.split(":"))):
        return paths
    # csh expands `!` even inside single quotes.
    return shlex.quote(paths).replace("!", r"'\!'")
