"""The files that `flux debug alloc-check` collects for a bug report."""

from __future__ import annotations

import json
import os
import subprocess
import tarfile
from collections.abc import Callable, Iterable

from pytest_flux.protocol.fluid import f58

_OF_INSTANCE = {
    "version": "flux version",
    "modules": "flux module list",
    "dmesg": "flux dmesg",
    "resource-list": "flux resource list",
    "resource-status": "flux resource status",
    "resource-R": "flux resource R",
    "resource-eventlog": "flux resource eventlog -T iso",
    "housekeeping": "flux housekeeping list",
    "queue-status": "flux queue status -v",
    "jobtap": "flux jobtap list -a",
    "config": "flux config get",
    "jobs": "flux jobs -a -o long",
    **{
        f"stats-{module}": f"flux module stats {module}"
        for module in ("sched-fluxion-resource", "sched-fluxion-qmanager", "sched-simple")
    },
}
_OF_JOB = {
    "info": "flux jobs -o long {}",
    "R": "flux job info {} R",
    "jobspec": "flux job info {} jobspec",
    "eventlog": "flux job eventlog -T iso {}",
    "exec-eventlog": "flux job eventlog -T iso -p exec {}",
    "fluxion-info": "flux ion-resource info {}",
}


def write_bundle(
    directory: str, jobids: Iterable[int], documents: dict[str, object], log: Callable[[str], None]
) -> str:
    """Fill a directory with the output of commands and with JSON documents. Return the path of its archive."""
    _save_output(directory, _OF_INSTANCE, log)
    for jobid in jobids:
        commands = {name: command.format(jobid) for name, command in _OF_JOB.items()}
        _save_output(f"{directory}/jobs/{f58(jobid)}", commands, log)
    for name, document in documents.items():
        log(f"writing {name}.json")
        with open(f"{directory}/{name}.json", "w", encoding="utf-8") as file:
            json.dump(document, file, indent=2)
    directory = directory.rstrip("/")
    with tarfile.open(f"{directory}.tar.gz", "w:gz") as archive:
        archive.add(directory, arcname=os.path.basename(directory))
    return f"{directory}.tar.gz"


def _save_output(directory: str, commands: dict[str, str], log: Callable[[str], None]) -> None:
    os.makedirs(directory, exist_ok=True)
    for name, command in commands.items():
        log(f"running {command}")
        with open(f"{directory}/{name}.txt", "w", encoding="utf-8") as file:
            print(f"$ {command}", file=file, flush=True)
            done = subprocess.run(command.split(), stdout=file, stderr=subprocess.STDOUT, check=False)
            if done.returncode:
                print(f"\n[exit {done.returncode}]", file=file)
