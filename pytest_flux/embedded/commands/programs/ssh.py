"""Decide whether ssh, scp or sftp may run in an instance with modelled nodes (``environment/ssh_guard.py``)."""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Iterator, Sequence

from pytest_flux.environment import ssh_guard
from pytest_flux.environment.child_environment import SSH_COMMANDS, entries, is_in_any_installation
from pytest_flux.sandbox.inside import find_original

_WITH_VALUE = {"ssh": "BbcDEeFIiJLlmOoPpQRSWw", "scp": "cDFiJlMoPSX", "sftp": "BbcDFiJloPRSsX"}
"""The options of each command that take a value, in OpenSSH."""

_NOT_FOUND = 127
_CANNOT_CONNECT = 255


def main(name: str, arguments: Sequence[str]) -> int:
    """Print the path of the command to run instead of ours, or return the exit code of a refusal."""
    command = _find_next(name)
    # In a sandbox, the stand-in for /usr/bin/ssh comes after us on PATH.
    is_stand_in = command is not None and find_original(command, os.environ, os.curdir) is not None
    modelled = [host for host in hosts_in(name, arguments) if ssh_guard.is_modelled(host, os.environ)]
    if modelled and not is_stand_in:
        print(
            f"{name}: {modelled[0]} is a modelled node, and {name} would reach the real host of that name; "
            f"replace the command with flux_instance.program({name!r}), or run a job on the node",
            file=sys.stderr,
        )
        return _CANNOT_CONNECT
    if command is None:
        print(f"{name}: command not found", file=sys.stderr)
        return _NOT_FOUND
    sys.stdout.buffer.write(os.fsencode(command))
    return 0


def _find_next(name: str) -> str | None:
    """Search only the rest of PATH, because an earlier command of this name may be a wrapper that has called us."""
    places = entries(os.environ, "PATH")
    ours = [place for place in places if is_in_any_installation(place, SSH_COMMANDS)]
    if ours:
        places = places[places.index(ours[0]) :]
    later = [place for place in places if place not in ours]
    return shutil.which(name, path=os.pathsep.join(later))


def hosts_in(name: str, arguments: Sequence[str]) -> Iterator[str]:
    """The hosts to which a command line connects, including jump hosts."""
    options, operands = _parse(name, arguments)
    for letter, value in options:
        if letter == "o" and (match := re.fullmatch(r"(?i)\s*(?:hostname|proxyjump)[\s=]+(.*)", value)):
            yield from map(_host_of, match[1].strip('" ').split(","))
        elif letter in "JW":
            yield from map(_host_of, value.split(","))
    if name == "scp":
        # An operand is a local file unless it has a colon before any slash.
        yield from (_host_of(operand) for operand in operands if ":" in operand.partition("/")[0])
    elif operands:
        yield _host_of(operands[0])


def _parse(name: str, arguments: Sequence[str]) -> tuple[list[tuple[str, str]], list[str]]:
    """Return the options that have values, and the operands. Unlike getopt, accept the flags of any release."""
    options: list[tuple[str, str]] = []
    operands: list[str] = []
    words = iter(arguments)
    for word in words:
        if word == "--":
            operands += words
        elif not word.startswith("-"):
            operands.append(word)
            # ssh accepts options after the destination, but not after the start of the remote command.
            if name == "ssh" and len(operands) > 1:
                break
        elif match := re.search(f"([{_WITH_VALUE[name]}])(.*)", word):
            options.append((match[1], match[2] or next(words, "")))
    return options, operands


def _host_of(destination: str) -> str:
    """The host in ``[SCHEME://][USER@]HOST[:PORT][/PATH]`` or ``[USER@]HOST:PATH``."""
    authority = re.split("[:/]", re.sub(r"^\w+://", "", destination))[0]
    return authority.rpartition("@")[2].strip("[]")
