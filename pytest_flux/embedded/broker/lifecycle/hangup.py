"""End the background processes of the initial program, which share the broker's process group (see Runat).

flux-core sends SIGHUP to the whole group. An interactive shell also puts the rest of a pipeline into that group, so a
reader such as ``sort`` would die before it has printed anything.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress

from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.system.process_table import ancestors_of, environment_of, group_of, process_ids


def hang_up_group(attributes: Attributes) -> None:
    """If we lead a process group, send SIGHUP to all of it but the other processes of our parent."""
    group = os.getpid()
    if os.getpgrp() != group:
        return
    members, spared = set(), set()
    # The task of a job is never part of a pipeline.
    if "jobid" not in attributes:
        members = {pid for pid in process_ids() if group_of(pid) == group} - {group}
        spared = {pid for pid in members if _belongs_to_parent(pid, attributes)}
    if not spared:
        # Unlike the loop below, this cannot miss a process that is just being forked.
        os.killpg(group, signal.SIGHUP)
        return
    for pid in members - spared:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGHUP)


def _belongs_to_parent(pid: int, attributes: Attributes) -> bool:
    """Whether a process is another child of our parent, or a descendant of one."""
    ancestors = ancestors_of(pid)
    if os.getppid() not in ancestors or os.getpid() in ancestors:
        return False
    # Our parent may have adopted the orphans of the initial program, as the first process of a container does.
    return os.fsencode(f"FLUX_URI={attributes.get('local-uri')}") not in environment_of(pid).split(b"\0")
