"""`flux lptest`, `flux keygen` and `flux version`: small tools that need no instance."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.command import Command, CommandError, Context, naming
from pytest_flux.environment import site_environ
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.protocol.options import Options

_FIRST, _COUNT = 0x21, 0x5E
"""The characters of `lptest`: from ! to ~."""

_MOST = 10_000_000
"""The maximum number of lines, and of characters in a line. flux-core has no limit, and may fill the disk."""


def lptest(options: Options, context: Context) -> int:
    """Print a test pattern: each line is the previous one, shifted by one character."""
    numbers = {"length": 79, "count": 200}
    for name, word in zip(numbers, options.arguments, strict=False):
        if not word.isdecimal():
            raise CommandError(f"error parsing {name}")
        if int(word) > _MOST:
            raise CommandError(f"{name} {word} is over the limit of {_MOST}")
        numbers[name] = int(word)
    length = numbers["length"]
    ring = "".join(chr(_FIRST + index) for index in range(_COUNT)) * (length // _COUNT + 2)
    sys.stdout.writelines(f"{ring[row % _COUNT :][:length]}\n" for row in range(numbers["count"]))
    return 0


def keygen(options: Options, context: Context) -> int:
    """Fail, because the certificates are for ZeroMQ, which embedded brokers do not use."""
    raise CommandError("CURVE certificates require flux-core; embedded brokers do not use ZeroMQ and need none")


# `flux version` prints the versions of the commands and of the broker.


def version(options: Options, context: Context) -> int:
    """Print the versions as Flux does, and a note that the commands come from pytest-flux."""
    from pytest_flux._version import __version__

    print(f"commands:    \t\t{site_environ.version()}")
    print(f"libflux-core:\t\t{site_environ.version()}")
    uri = os.environ.get("FLUX_URI")
    if uri:
        with context.open() as flux, naming("flux_attr_get"):
            print(f"broker:  \t\t{flux.getattr('version')}")
        print(f"FLUX_URI:\t\t{uri}")
    of_site = " +ascii-only" if site_environ.ASCII_ONLY in os.environ else ""
    print(f"build-options:\t\tembedded (pytest-flux {__version__}){of_site}")
    return 0


COMMANDS = (
    Command(
        "flux lptest",
        lptest,
        nargs=(0, 2),
        usage="[length] [count]",
        summary="Print a ripple pattern, for testing standard I/O",
        prefix="flux-lptest",
    ),
    Command(
        "flux-keygen",
        keygen,
        usage="[OPTIONS] [PATH]",
        summary="Generate a certificate for encryption between brokers (requires flux-core)",
        options=(
            Option("name", "n", "NAME", usage="The name of the certificate"),
            Option("meta", argument="KEYVALS", usage="Additional metadata, as key=value,..."),
        ),
    ),
    Command("flux version", version, usage="[OPTIONS]...", summary="Print versions", prefix="flux"),
)
