"""`flux kvs namespace`, `version`, `wait`, `getroot` and `sync`: namespaces, and versions of their root."""

from __future__ import annotations

from pytest_flux.client.kvs import Kvs
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining, naming
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.options import Option

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options

NAMESPACE = Option("namespace", "N", "NS", usage="Use this namespace (default: FLUX_KVS_NAMESPACE, or primary)")


def open_kvs(flux: Flux, options: Options) -> Kvs:
    """Return the namespace that the options select."""
    return Kvs(flux, options.get("namespace"))


CREATE_OPTIONS = (
    Option("owner", "o", "USERID", usage="Set the owner to another user"),
    Option("rootref", "r", "BLOBREF", usage="Start from this root"),
)
GETROOT_OPTIONS = (
    NAMESPACE,
    Option("sequence", "s", usage="Print the sequence number"),
    Option("owner", "o", usage="Print the userid of the owner"),
    Option("blobref", "b", usage="Print the blobref"),
)

_UNKNOWN = 0xFFFFFFFF


def create(options: Options, context: Context) -> int:
    """Create namespaces."""
    owner = options.get("owner", str(_UNKNOWN)) or ""
    if not (owner.isascii() and owner.isdigit()):
        raise CommandError("--owner requires an unsigned integer argument")
    with context.open() as flux:
        for name in options.arguments:
            with explaining(name):
                Kvs(flux).create_namespace(name, owner=int(owner) & _UNKNOWN, rootref=options.get("rootref"))
    return 0


def remove(options: Options, context: Context) -> int:
    """Remove namespaces."""
    with context.open() as flux:
        for name in options.arguments:
            with naming(name):
                Kvs(flux).remove_namespace(name)
    return 0


def list_namespaces(options: Options, context: Context) -> int:
    """Print a table of namespaces."""
    with context.open() as flux, naming("flux_rpc_get_unpack"):
        found = Kvs(flux).namespaces()
    print(f"{'NAMESPACE':<36} {'OWNER':>10} {'FLAGS':>10}")
    for each in found:
        print(f"{each['namespace']:<36} {each['owner'] & _UNKNOWN:>10} 0x{each['flags']:08X}")
    return 0


def version(options: Options, context: Context) -> int:
    """Print the version of the namespace: the sequence number of its root."""
    with context.open() as flux, naming("flux_kvs_get_version"):
        print(open_kvs(flux, options).root().sequence)
    return 0


def wait(options: Options, context: Context) -> int:
    """Wait until the namespace has reached a version."""
    if len(options.arguments) != 1:
        raise CommandError("wait: specify a version")
    digits = options.arguments[0]
    sequence = int(digits) if digits.isascii() and digits.isdigit() else 0
    with context.open() as flux, naming("flux_kvs_wait_version"):
        open_kvs(flux, options).wait_version(sequence)
    return 0


def getroot(options: Options, context: Context) -> int:
    """Print the root of the namespace, or one of its attributes."""
    what = next((name for name in ("owner", "sequence", "blobref") if options.has(name)), "treeobj")
    with context.open() as flux, naming(f"flux_kvs_getroot_get_{what}"):
        answer = open_kvs(flux, options).getroot()
    if what == "owner":
        print(answer["owner"] & _UNKNOWN)
    elif what == "sequence":
        print(answer["rootseq"])
    elif what == "blobref":
        print(answer["rootref"])
    else:
        print(treeobj.dirref(answer["rootref"]).encode().decode())
    return 0


def sync(options: Options, context: Context) -> int:
    """Wait until all commits up to now are on disk."""
    with context.open() as flux, naming("flux_kvs_commit"):
        Kvs(flux).sync()
    return 0


GROUP = Command(
    "flux-kvs namespace",
    summary="Create, remove and list namespaces",
    subcommands=(
        Command(
            "flux-kvs namespace create",
            create,
            nargs=(1, None),
            usage="[OPTIONS] name [name...]",
            summary="Make namespaces",
            options=CREATE_OPTIONS,
        ),
        Command(
            "flux-kvs namespace remove", remove, nargs=(1, None), usage="name [name...]", summary="Remove namespaces"
        ),
        Command("flux-kvs namespace list", list_namespaces, nargs=0, usage="", summary="List namespaces"),
    ),
)
VERSION = Command("flux-kvs version", version, summary="Print the sequence number of the root", options=(NAMESPACE,))
WAIT = Command(
    "flux-kvs wait",
    wait,
    nargs=(1, None),
    usage="[OPTIONS] version",
    summary="Wait for a sequence number of the root",
    options=(NAMESPACE,),
)
GETROOT = Command("flux-kvs getroot", getroot, nargs=0, summary="Print the root", options=GETROOT_OPTIONS)
SYNC = Command("flux-kvs sync", sync, nargs=0, summary="Flush all commits to disk")
