"""`flux getattr`, `flux setattr` and `flux lsattr`: the attributes of the broker."""

from __future__ import annotations

import os

from pytest_flux.embedded.commands.command import Command, Context, explaining, naming
from pytest_flux.environment import fake_node
from pytest_flux.environment.login_node import trim_uri
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.options import Option

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.client import Flux, Rpc
    from pytest_flux.protocol.options import Options


def get_attribute(options: Options, context: Context) -> int:
    """Print the value of an attribute."""
    name = options.arguments[0]
    with context.open() as flux, naming(name):
        print(_of_fake_node(name, flux) or flux.getattr(name))
    return 0


def _of_fake_node(name: str, flux: Flux) -> str | None:
    """The rank or host name of a task's fake node. The broker would answer with its own."""
    variable = {"rank": fake_node.RANK, "hostname": fake_node.HOST}.get(name)
    if variable is None or fake_node.RANK not in os.environ or flux.uri != trim_uri(os.environ.get("FLUX_URI", "")):
        return None
    return os.environ.get(variable)


SETATTR_OPTIONS = (Option("force", "f", usage="Set the attribute even if it is not meant to change at runtime"),)


def set_attribute(options: Options, context: Context) -> int:
    """Set an attribute."""
    name, value = options.arguments
    with context.open() as flux, explaining(name):
        flux.setattr(name, value, force=options.has("force"))
    return 0


LSATTR_OPTIONS = (Option("values", "v", usage="With their values"),)


def list_attributes(options: Options, context: Context) -> int:
    """Print the names of all attributes, sorted."""
    with context.open() as flux:
        with naming("attr.list"):
            names = flux.lsattr()
        if not options.has("values"):
            print("\n".join(names))
            return 0
        # Send all requests first, then read the responses: this takes only one round trip.
        for name, rpc in [(name, flux.rpc("attr.get", {"name": name})) for name in names]:
            print(f"{name:<40}{_value(rpc)}")
    return 0


def _value(rpc: Rpc) -> str:
    """Return the value of an attribute, or a dash if it has none."""
    try:
        return str(rpc.get()["value"])
    except FluxError:
        return "-"


def find_attribute(flux: Flux, name: str) -> str | None:
    """Return the value of an attribute; None if it has none."""
    try:
        return flux.getattr(name)
    except FluxError:
        return None


COMMANDS = (
    Command("flux getattr", get_attribute, nargs=1, usage="name", summary="Print a broker attribute"),
    Command(
        "flux setattr",
        set_attribute,
        nargs=2,
        usage="name value",
        summary="Set a broker attribute",
        options=SETATTR_OPTIONS,
    ),
    Command(
        "flux lsattr",
        list_attributes,
        nargs=0,
        usage="[-v]",
        summary="List broker attributes",
        options=LSATTR_OPTIONS,
    ),
)
