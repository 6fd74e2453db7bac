"""Reorder the tasks of a job as the shell option ``taskmap`` says (flux-core's shell.c and shell/taskmap/)."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from itertools import chain, cycle, islice
from typing import Any

from pytest_flux.embedded.broker.core.files import read_regular
from pytest_flux.embedded.broker.exec.options import ERROR, ShellFailure
from pytest_flux.environment import site_environ
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import HostRange, decode_host_ranges
from pytest_flux.protocol.options import parse_integer
from pytest_flux.protocol.taskmap import Block, Taskmap, decode_taskmap
from pytest_flux.protocol.text import decode_verbatim

_MAX_HOSTFILE = 1 << 20


def remap(taskmap: Taskmap, jobspec: dict[str, Any], options: dict[str, Any], hosts: Sequence[str]) -> Taskmap:
    """Apply the option to the default map of a job on ``hosts``. Raises ShellFailure."""
    wanted = options.get("taskmap")
    if not isinstance(wanted, dict):
        return taskmap
    scheme, value = wanted.get("scheme"), str(wanted.get("value", ""))
    if scheme == "block":
        if value:
            raise ShellFailure(f"block taskmap does not accept a value (got {value})")
        return taskmap
    if scheme == "manual":
        try:
            mapped = decode_taskmap(value, site_environ.release())
        except ProtocolError as error:
            raise ShellFailure(f"taskmap={value}: {error}") from None
        _check(mapped, taskmap, "failed to set new shell taskmap")
        return mapped
    if scheme == "cyclic":
        mapped = _cyclic(taskmap, value)
    elif scheme == "hostfile":
        mapped = _by_hostfile(taskmap, value, jobspec["attributes"].get("system", {}).get("cwd"), hosts)
    else:
        raise ShellFailure(f"failed to map tasks with scheme={scheme}")
    _check(mapped, taskmap, "shell_taskmap")
    return mapped


def _check(mapped: Taskmap, original: Taskmap, note: str) -> None:
    """Fail with ``note``, unless the new map has the same tasks and nodes, and a task on every node."""
    for kind, found, expected in (
        ("nodes", mapped.nnodes, original.nnodes),
        ("total tasks", mapped.ntasks, original.ntasks),
    ):
        if found != expected:
            raise ShellFailure(
                note, messages=[(ERROR, f"invalid taskmap: got {found} {kind}, expected {expected}", "")]
            )
    counts = mapped.counts()
    if 0 in counts:
        explain(f"a job's task map leaves its node {counts.index(0)} without a task; give each node at least one")
        raise ShellFailure(note, messages=[(ERROR, f"unable to update taskmap: {os.strerror(errno.ENOENT)}", "")])


def _cyclic(taskmap: Taskmap, value: str) -> Taskmap:
    """Deal tasks to the nodes in rounds.

    This copies a bug of flux-core's cyclic.c: in the first round, a node has room for one task too many. The result
    has too many tasks, unless the surplus of small nodes happens to equal the tasks that are left for a later round.
    """
    stride = parse_integer(value or "1")
    if stride is None or stride <= 0:
        raise _plugin_failure("cyclic", f"invalid cyclic stride: {value}")
    room = taskmap.counts()
    if len(set(room)) == 1 and len(room) > 1 and room[0] % stride == 0:
        return Taskmap([Block(0, len(room), stride, room[0] // stride)])
    if stride > min(room):
        explain(
            f"Flux miscounts the tasks of a job with --taskmap=cyclic:{stride} if a node has fewer than {stride}; "
            f"use a stride of at most {min(room)}"
        )
    blocks = [Block(node, 1, min(stride, count + 1)) for node, count in enumerate(room)]
    room = [count - block.ppn for count, block in zip(room, blocks, strict=True)]
    left = sum(room)
    if left > 0 and min(room) < 0:
        raise _plugin_failure("cyclic", f"failed to map tasks with cyclic:{stride}")
    while left > 0:
        for node, count in enumerate(room):
            if count:
                blocks.append(Block(node, 1, min(stride, count)))
                room[node] -= blocks[-1].ppn
                left -= blocks[-1].ppn
    return Taskmap.compact(blocks)


def _by_hostfile(taskmap: Taskmap, path: str, directory: object, hosts: Sequence[str]) -> Taskmap:
    """Assign tasks one by one to the hosts in a file. After the last host, continue with the first.

    The path is relative to the job's directory.
    """
    ranges: list[HostRange] = []
    try:
        data = read_regular(os.path.join(str(directory or ""), path), _MAX_HOSTFILE)
        for line in decode_verbatim(data, path).split("\n"):
            ranges += decode_host_ranges(line)
    except ProtocolError as error:
        # Stop at the first error. flux-core reads all lines, but also reports only the first error.
        raise _plugin_failure("hostfile", f"hostlist_append: {error}") from None
    except OSError as error:
        raise _plugin_failure(
            "hostfile",
            f"failed to open hostfile: {path}: {error.strerror}",
            "failed to get hostlists from file and R",
        ) from None
    numbers = {host: number for number, host in reversed(list(enumerate(hosts)))}
    # Expand only as many names as there are tasks, because a short line can stand for a million names.
    names = list(islice(chain.from_iterable(found.names() for found in ranges), taskmap.ntasks))
    chosen = list(islice(cycle(names or [""]), taskmap.ntasks))
    for name in chosen:
        if name not in numbers:
            if "\r" in name:
                explain(f"the hostfile {path} has carriage returns, which Flux takes as part of a name; remove them")
            text = f"failed to map tasks with hostfile:{path}: host {name} not found in job nodelist"
            raise _plugin_failure("hostfile", text)
    return Taskmap.compact(Block(numbers[name], 1, 1) for name in chosen)


def _plugin_failure(scheme: str, *texts: str) -> ShellFailure:
    plugin = f"taskmap.{scheme}"
    messages = [(ERROR, text, plugin) for text in texts]
    messages += [(ERROR, f"plugin '{plugin}': {plugin} failed", ""), (ERROR, f"{plugin} failed", "")]
    return ShellFailure("shell_taskmap", messages=messages)
