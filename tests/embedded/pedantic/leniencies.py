"""A script for each lenient difference, and the report that it causes."""

from typing import NamedTuple


class Case(NamedTuple):
    difference: str
    script: str
    reported: str
    """A part of the report."""
    fails_on_flux_core: bool = True
    """False if pedantic mode fails because it cannot honour something that flux-core can."""
    is_rejected: bool = True
    """False if pedantic mode gives only the notice too."""


CASES = {
    "input after the end": Case(
        "input for a job that has ended",
        # flux-core fails in about three runs of four.
        "head -c 4000000 /dev/zero >input; for i in $(seq 10); do flux run true <input; done",
        "stdin not accepted",
        is_rejected=False,
    ),
    "eventlog": Case(
        "event logs come in few pieces",
        "key=$(flux job id --to=kvs $(flux submit --wait-event=clean true)).eventlog\n"
        "flux kvs get --raw $key | flux kvs put --raw $key=-",
        ".eventlog was overwritten",
        fails_on_flux_core=False,
        is_rejected=False,
    ),
    "mmap": Case(
        "mapped files are copied",
        "seq 9999 >file; flux archive create --mmap file; flux archive remove",
        "--mmap",
        fails_on_flux_core=False,
        is_rejected=False,
    ),
    "coprocess": Case(
        "ignored settings",
        """flux run -o 'coprocess={"a": {"command": ["true"]}}' true""",
        "the shell option coprocess",
        fails_on_flux_core=False,
    ),
    "alternatives": Case("ignored settings", "flux alloc -n1 --conf=modules.alternatives.sched=no true", "modules"),
    "attribute": Case(
        "ignored settings",
        "echo 'error(1)' >rc.lua\n"
        'flux alloc -n1 sh -ec "flux setattr conf.shell_initrc $PWD/rc.lua; flux run true"',
        "conf.shell_initrc=",
    ),
    "variable of a job": Case(
        "ignored settings", "echo 'error(1)' >rc.lua; FLUX_SHELL_RC_PATH=$PWD flux run true", "FLUX_SHELL_RC_PATH="
    ),
    "variable of a broker": Case(
        "ignored settings",
        "HWLOC_SYNTHETIC='core:7 pu:1' flux alloc -n1 true",
        "HWLOC_SYNTHETIC=",
        fails_on_flux_core=False,
    ),
}
