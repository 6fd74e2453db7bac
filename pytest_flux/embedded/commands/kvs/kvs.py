"""`flux kvs`: read and change the key-value store."""

from __future__ import annotations

from pytest_flux.embedded.commands.command import Command
from pytest_flux.embedded.commands.kvs import eventlog, keys, namespace

COMMANDS = (
    Command(
        "flux-kvs",
        summary="Read, write and watch keys in the KVS",
        subcommands=(
            namespace.GROUP,
            keys.GET,
            keys.PUT,
            keys.DIR,
            keys.LS,
            keys.UNLINK,
            keys.LINK,
            keys.READLINK,
            keys.MKDIR,
            keys.COPY,
            keys.MOVE,
            namespace.VERSION,
            namespace.WAIT,
            namespace.GETROOT,
            namespace.SYNC,
            eventlog.EVENTLOG,
        ),
    ),
)
