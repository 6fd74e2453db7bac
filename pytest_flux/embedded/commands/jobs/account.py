"""`flux account`: show the user's banks and their queues, as flux-accounting's command does."""

from __future__ import annotations

from pytest_flux.embedded.commands.arguments import ArgumentCommand, connect
from pytest_flux.protocol.options import Option

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

_FORMAT = Option("format", "o", "FORMAT", usage="Output format, in Python's syntax, with columns as fields")
_FIELDS = Option("fields", "", "LIST", usage="Print only these columns")
_PARSABLE = Option("parsable", usage="Print a table instead of JSON")


def _make_query(name: str, summary: str, options: tuple[Option, ...], argument: str = "") -> ArgumentCommand:
    """A subcommand that sends its options to the service `accounting`, and prints the answer."""
    topic = name.replace("-", "_")

    def run(given: Options, context: Context) -> int:
        if argument and not given.arguments:
            raise context.command.parser().usage_error(f"the following arguments are required: {argument.upper()}")
        request: dict[str, object] = {argument: given.arguments[0]} if argument else {}
        for option in options:
            value = given.get(option.name) or "" if option.argument else given.has(option.name)
            request[option.name.replace("-", "_")] = value
        with connect() as flux:
            print(flux.rpc(f"accounting.{topic}", request).get()[topic])
        return 0

    usage = f"[OPTIONS] {argument.upper()}".rstrip()
    return ArgumentCommand(f"flux-account {name}", run, summary=summary, options=options, usage=usage)


COMMANDS = (
    ArgumentCommand(
        "flux-account",
        summary="Show your banks and their limits. The other subcommands of flux-accounting are not available",
        subcommands=(
            _make_query(
                "view-user",
                "Show the banks of a user",
                (_PARSABLE, Option("list-banks", usage="Print only the names of the banks"), _FORMAT, _FIELDS),
                "username",
            ),
            _make_query(
                "list-queues",
                "List the limits of queues",
                (Option("json", usage="Print JSON instead of a table"), _FORMAT, _FIELDS),
            ),
            _make_query("view-queue", "Show the limits of a queue", (_PARSABLE, _FORMAT), "queue"),
        ),
    ),
)
