"""Use a real system instance as a guest, with the help of the Flux that is installed with it.

A guest can neither run programs at a broker, nor submit jobs without a signature. Signing needs flux-security and the
site's configuration of it, so the installed `flux` submits for us.
"""

from __future__ import annotations

import errno

from pytest_flux.client.connection import Connection
from pytest_flux.environment import login_node, scratch
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.job_state import SUBMISSION_FLAGS
from pytest_flux.system import pipes
from pytest_flux.system.unpatched import open, os, shutil, subprocess

_UNSIGNED = ("sign-type=none", "mechanism=none")
"""Parts of the errors with which job-ingest and flux-security reject a job without a signature."""

_TIMEOUT = 60.0


def is_guest(flux: Connection) -> bool:
    """Whether the instance belongs to another user."""
    return _read_attribute(flux, "security.owner") != str(os.getuid())


def guest_path(flux: Connection) -> str:
    """The directory with the instance's own `flux`; ours for PATH if that is on another host."""
    directory = f"{scratch.bin_parent(_read_attribute(flux, 'rundir'))}/bin"
    is_here = flux.uri.startswith("local://") and os.access(f"{directory}/flux", os.X_OK)
    return directory if is_here else os.environ.get("PATH", os.defpath)


def is_default(flux: Connection) -> bool:
    """Whether the instance's own `flux` connects to it without FLUX_URI."""
    rundir = flux.rpc("broker.conf-builtin", {"keys": ["rundir"]}).get()["values"]["rundir"]
    return os.path.realpath(f"{rundir}/local") == os.path.realpath(flux.uri.removeprefix("local://"))


def _read_attribute(flux: Connection, name: str) -> str:
    return str(flux.rpc("attr.get", {"name": name}).get()["value"])


def wants_signature(error: FluxError) -> bool:
    """Whether a submission was rejected because it was not signed."""
    return any(part in (error.text or "") for part in _UNSIGNED)


def _is_our_script(command: str) -> bool:
    """Whether a `flux` is the one of this package, which cannot sign either."""
    with open(command, "rb") as file:
        return b"pytest_flux" in file.read(4096)


def submit_signed(uri: str, jobspec: bytes, urgency: int, flags: int) -> int:
    """Submit a job with the installed `flux`, and return its id. Raises FluxError."""
    with Connection(uri, timeout=_TIMEOUT) as flux:
        command = shutil.which("flux", path=guest_path(flux))
    if command is None or _is_our_script(command):
        raise FluxError(errno.EPERM, f"the instance at {uri} accepts only signed jobs: put the site's flux on PATH")
    argv = [command, "job", "submit", f"--urgency={urgency}"]
    argv += [f"--flags={name}" for name, flag in SUBMISSION_FLAGS.items() if flags & flag]
    environ = {**os.environ, "FLUX_URI": uri, "FLUX_F58_FORCE_ASCII": "1"}
    login_node.unblock(environ)
    try:
        done = pipes.run(argv, input=jobspec, env=environ, capture_output=True, timeout=_TIMEOUT)
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"{command} job submit: no response within {_TIMEOUT:g} s") from None
    if done.returncode:
        raise FluxError(errno.EINVAL, done.stderr.decode(errors="replace").strip().removeprefix("flux-job: "))
    return parse_fluid(done.stdout.decode().strip())
