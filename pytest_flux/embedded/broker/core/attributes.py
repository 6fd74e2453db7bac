"""Broker attributes: names, values, and the rules for changing them.

The names and rules are those of flux-core (flux-broker-attributes(7), and the table in its source). Names that
are not in the table cannot be set. If an attribute has no value yet, anybody who may set attributes can set it, even
if it cannot be changed afterwards.
"""

from __future__ import annotations

import errno
import os
import re
from typing import TYPE_CHECKING

from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.hostlist import decode_hostlist

if TYPE_CHECKING:
    from pytest_flux.protocol.resource_set import ResourceSet

# The value never changes once it is set, so clients may cache it. ``attr.get`` returns this flag.
IMMUTABLE = 1
# The attribute cannot be set on the command line.
READONLY = 2
#: Users may change the attribute while the instance is running.
RUNTIME = 4

_FIXED = READONLY | IMMUTABLE

_REGISTERED = {
    "rank": _FIXED,
    "size": _FIXED,
    "version": READONLY,
    "rundir": 0,
    "rundir-cleanup": IMMUTABLE,
    "statedir": 0,
    "statedir-cleanup": IMMUTABLE,
    "security.owner": _FIXED,
    "local-uri": IMMUTABLE,
    "parent-uri": _FIXED,
    "instance-level": _FIXED,
    "constrained-resources": _FIXED,
    "jobid": _FIXED,
    "jobid-path": _FIXED,
    "parent-kvs-namespace": _FIXED,
    "hostlist": IMMUTABLE,
    "hostname": IMMUTABLE,
    "broker.mapping": _FIXED,
    "broker.critical-ranks": IMMUTABLE,
    "broker.boot-method": IMMUTABLE,
    "broker.pid": _FIXED,
    "broker.quorum": IMMUTABLE,
    "broker.quorum-warn": IMMUTABLE,
    "broker.shutdown-warn": IMMUTABLE,
    "broker.shutdown-timeout": IMMUTABLE,
    "broker.cleanup-timeout": 0,
    "broker.unload-builtins-timeout": 0,
    "broker.rc1_path": 0,
    "broker.rc3_path": 0,
    "broker.rc2_none": 0,
    "broker.rc2_pgrp": 0,
    "broker.exit-restart": RUNTIME,
    "broker.module-nopanic": RUNTIME,
    "broker.starttime": _FIXED,
    "broker.sd-notify": 0,
    "broker.sd-stop-timeout": IMMUTABLE,
    "broker.exit-norestart": 0,
    "broker.recovery-mode": 0,
    "broker.uuid": _FIXED,
    "conf.shell_initrc": RUNTIME,
    "conf.shell_pluginpath": RUNTIME,
    "config.path": IMMUTABLE,
    "tbon.topo": 0,
    "tbon.fanout": 0,
    "tbon.descendants": READONLY,
    "tbon.level": READONLY,
    "tbon.maxlevel": READONLY,
    "tbon.endpoint": READONLY,
    "tbon.parent-endpoint": READONLY,
    "tbon.zmqdebug": 0,
    "tbon.zmq_io_threads": 0,
    "tbon.child_rcvhwm": 0,
    "tbon.prefertcp": 0,
    "tbon.interface-hint": RUNTIME | IMMUTABLE,
    "tbon.torpid_min": 0,
    "tbon.torpid_max": 0,
    "tbon.tcp_user_timeout": 0,
    "tbon.connect_timeout": 0,
    "log-ring-size": IMMUTABLE,
    "log-forward-level": IMMUTABLE,
    "log-critical-level": IMMUTABLE,
    "log-filename": 0,
    "log-syslog-enable": IMMUTABLE,
    "log-syslog-level": IMMUTABLE,
    "log-stderr-mode": IMMUTABLE,
    "log-stderr-level": RUNTIME,
    "log-level": IMMUTABLE,
    "content.backing-module": 0,
    "content.hash": IMMUTABLE,
    "content.dump": RUNTIME,
    "content.restore": RUNTIME,
    "cron.directory": 0,
    # Attributes of this package, which flux-core does not have: see timekeeper.py.
    "clock.mode": 0,
    "clock.start": IMMUTABLE,
    # See boot/recovery.py.
    "broker.recovery-in-place": 0,
    "broker.recovery-rollback": 0,
    # See kvs/content_store.py.
    "broker.statedir-private": IMMUTABLE,
    # See modules/personality.py.
    "broker.personality": IMMUTABLE,
    # See caliper.py.
    "broker.caliper": IMMUTABLE,
    # See guests/role.py.
    "guests.mode": IMMUTABLE,
}

# For each prefix, the flags of all attributes whose names begin with it.
_FAMILIES = {
    "test.": RUNTIME,
    "test-ro.": READONLY,
    "test-nr.": 0,
    "test-im.": IMMUTABLE,
    "test-rd.": RUNTIME,
    "vendor.": RUNTIME | IMMUTABLE,
}

# An integer as C's strtoll accepts it in base 10. The number of digits is limited, because int() refuses very long
# numbers with its own error.
_INTEGER = r"[ \t\n\v\f\r]*([+-]?)0*([0-9]{1,19})"


class Attributes:
    """The attributes of one broker. Errors are FluxError, with Flux's text if Flux has one.

    ``has_fake_nodes`` says that the instance's hosts and cores are not those of this machine: it has
    ``[fake-resources]``, or runs on the fake nodes of an enclosing instance. ``condensed_size`` is the number
    of nodes if this broker acts for all ranks of a nested instance (boot/condensed.py), and otherwise 0.
    ``norestrict`` is the value of ``resource.norestrict`` in the configuration.
    ``has_default_statedir`` says that the broker has chosen the statedir, so that no other instance uses it.
    """

    def __init__(self) -> None:
        self.has_fake_nodes = False
        self.condensed_size = 0
        self.norestrict = False
        self.has_default_statedir = False
        self._values: dict[str, str | None] = {}
        self._hostlist = ""
        self._hosts: list[str] = []

    def __contains__(self, name: object) -> bool:
        """Whether ``name`` is set, even to None: ``parent-uri`` is listed although there may be no parent."""
        return name in self._values

    def names(self) -> list[str]:
        """All names that are set, sorted."""
        return sorted(self._values)

    def get(self, name: str, default: str | None = None) -> str | None:
        """The value of ``name``, which may be None. The ``default`` applies only if ``name`` is not set at all."""
        return self._values.get(name, default)

    def enclosing_jobs(self) -> list[str]:
        """The ids in ``jobid-path``: that of the outermost job first, and that of this instance last.

        The path may begin with the name of the outermost instance, which can look like an id. So count the levels.
        """
        level = self.get("instance-level") or "0"
        depth = int(level) if level.isdecimal() else 1
        components = [each for each in (self.get("jobid-path") or "").split("/") if each]
        return components[-depth:] if depth else []

    def flags(self, name: str) -> int:
        """The flags of ``name``. Raises FluxError(ENOENT) if no attribute can have this name."""
        flags = _REGISTERED.get(name)
        if flags is None:
            flags = next((flags for start, flags in _FAMILIES.items() if name.startswith(start)), None)
        if flags is None:
            raise FluxError(errno.ENOENT, "unknown attribute")
        return flags

    def set_command_line(self, name: str, value: str | None) -> None:
        """Set an attribute from ``-S name=value``. For ``-S name``, the value is None.

        Raises FluxError: ENOENT for an unknown name, EINVAL for a read-only attribute, EPERM if an immutable
        attribute is given twice. The caller puts ``name: `` before the error's text.
        """
        if self.flags(name) & READONLY:
            raise FluxError(errno.EINVAL, "attribute may not be set on the command line")
        self.set(name, value)

    def set(self, name: str, value: str | None) -> None:
        """Set an attribute from within the broker.

        FluxError: ENOENT for an unknown name, EPERM for an immutable attribute that is already set.
        """
        if self.flags(name) & IMMUTABLE and name in self._values:
            raise FluxError(errno.EPERM, os.strerror(errno.EPERM))
        self._values[name] = value

    def setdefault(self, name: str, value: str | None) -> str | None:
        """The value of ``name``. If it is not set, set it to ``value`` first."""
        if name not in self._values:
            self.set(name, value)
        return self._values[name]

    def correct(self, name: str, value: str) -> None:
        """Replace even an immutable value. Call this only during the start, before clients can read the value."""
        self._values[name] = value

    def delete(self, name: str) -> None:
        """Delete an attribute, if it is set. Raises FluxError(EPERM) for an immutable one."""
        if name in self._values:
            if self.flags(name) & IMMUTABLE:
                raise FluxError(errno.EPERM, os.strerror(errno.EPERM))
            del self._values[name]

    def check_update(self, name: str, *, force: bool = False) -> None:
        """Make the checks of ``attr.set`` that do not depend on the value.

        FluxError: ENOENT for an unknown name, EINVAL if the value cannot be changed at run time.
        """
        flags = self.flags(name)
        if name in self._values and not force and not flags & RUNTIME:
            raise FluxError(errno.EINVAL, "attribute may not be updated")

    def update(self, name: str, value: str, *, force: bool = False) -> None:
        """Set an attribute for a user, as ``attr.set`` does. With ``force``, the flag RUNTIME is not needed.

        Before changing ``log-stderr-level`` without ``force``, the caller must pass the value to the log, which may
        refuse it (``BrokerLog.set_attribute``).
        """
        self.check_update(name, force=force)
        self.set(name, value)

    def duration(self, name: str) -> float:
        """The value of ``name``, a duration (RFC 23), in seconds; negative for "none" and if it is not set.

        Raises ProtocolError if it is not a duration.
        """
        value = self.get(name)
        return -1.0 if value is None or value == "none" else parse_duration(value)

    def host_in(self, resources: ResourceSet, rank: int) -> str:
        """The host name of a rank of a job. Only R knows the names of fake nodes."""
        return (self.has_fake_nodes and resources.nodes[rank].hostname) or self.host_of(rank)

    def host_of(self, rank: int) -> str:
        """The host name of a rank; "?" while the attribute ``hostlist`` is not known."""
        text = self.get("hostlist") or ""
        if text != self._hostlist:
            self._hostlist, self._hosts = text, list(decode_hostlist(text))
        return self._hosts[rank] if rank < len(self._hosts) else "?"


def parse_integer(value: str | None) -> int | None:
    """Convert ``value`` as C's strtoll does; None if it is not an integer, or does not fit into 64 bits."""
    if value and len(value) < 19 and value.isascii() and value.isdigit():
        # Every broker gets here while it starts, and need not compile the pattern for plain digits.
        return int(value)
    match = None if value is None else re.fullmatch(_INTEGER, value)
    if match is None:
        return None
    number = int(match[1] + match[2])
    return number if -(2**63) <= number < 2**63 else None
