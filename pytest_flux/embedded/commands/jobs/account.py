"""`flux account`: show banks, queues and projects, as flux-accounting's command does."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.arguments import ArgumentCommand, connect
from pytest_flux.protocol.banks import FOR_ADMINISTRATORS, NOT_MODELLED, USER_FILTERS
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

_FORMAT = Option("format", "o", "FORMAT", usage="Output format, in Python's syntax, with columns as fields")
_FIELDS = Option("fields", "", "LIST", usage="Print only these columns")
_PARSABLE = Option("parsable", usage="Print a table instead of JSON")
_JSON = Option("json", usage="Print JSON instead of a table")
_LIST = (_JSON, _FORMAT, _FIELDS)

_VIEW_USER = (
    Option("list-banks", usage="Print only the names of the banks"),
    Option("job-usage", "J", usage="Print the usage in each period"),
)
_FILTER_KEYS = {"bank": "B", "max_nodes": "N", "max_cores": "c", "queues": "q", "projects": "P"}
_LIST_USERS = (
    Option("json", "j", usage=_JSON.usage),
    Option("fields", "f", "LIST", usage=_FIELDS.usage),
    *(
        Option(name.replace("_", "-"), _FILTER_KEYS.get(name, ""), "LIST", usage="Select rows by this column")
        for name in USER_FILTERS
    ),
)
_VIEW_BANK = (
    Option("tree", "t", usage="Print the hierarchy below the bank"),
    Option("users", "u", usage="Print the users of the bank too"),
    Option("parsable", "P", usage="Separate the columns of the hierarchy with |"),
    Option("concise", "c", usage="Omit users without usage"),
    Option("active", "A", usage="Omit inactive users"),
)
_BANK_INFO = (
    Option("tree", "t", "BANK", usage="Print the banks and users below BANK"),
    Option("tree-no-users", "T", "BANK", usage="Print the banks below BANK"),
    Option("to-root", "r", "BANK", usage="Print the banks above BANK"),
    Option("user", "u", "USER", usage="Print the banks above USER"),
    Option("exclude", "x", "BANK", usage="Omit BANK"),
    Option("verbose", "v", usage="Print the usage and the type too"),
    Option("parsable", "P", usage="Separate the columns with |"),
    Option("noheader", "n", usage="Omit the header"),
)
_EXCLUSIVE = (("fields", "job-usage"), ("tree", "tree-no-users", "to-root", "user"))


def _make_query(name: str, summary: str, options: tuple[Option, ...], argument: str = "") -> ArgumentCommand:
    """A subcommand that sends its options to the service `accounting`, and prints the answer."""
    topic = name.replace("-", "_")

    def run(given: Options, context: Context) -> int:
        if argument and not given.arguments:
            raise context.command.parser().usage_error(f"the following arguments are required: {argument.upper()}")
        for group in _EXCLUSIVE:
            if len(used := [each.name for each in options if each.name in group and given.has(each.name)]) > 1:
                raise context.command.parser().usage_error(
                    f"argument --{used[1]}: not allowed with argument --{used[0]}"
                )
        request: dict[str, object] = {argument: given.arguments[0]} if argument else {}
        for option in options:
            value = given.get(option.name) if option.argument else given.has(option.name)
            request[option.name.replace("-", "_")] = value
        if "project" not in name:
            request["format"] = request.get("format") or ""
        with connect() as flux:
            print(flux.rpc(f"accounting.{topic}", request).get()[topic])
        return 0

    usage = f"[OPTIONS] {argument.upper()}".rstrip()
    return ArgumentCommand(f"flux-account {name}", run, summary=summary, options=options, usage=usage)


def _make_refused(topic: str) -> ArgumentCommand:
    """A subcommand that the service refuses, whatever its arguments."""
    command = _make_query(topic.replace("_", "-"), "Needs flux-accounting", ())
    command.usage, command.takes_all = "...", True
    return command


REFUSED = [_make_refused(topic) for topic in (*NOT_MODELLED, *FOR_ADMINISTRATORS) if topic != "shutdown_service"]

COMMANDS = (
    ArgumentCommand(
        "flux-account",
        summary="Show the banks, queues and projects in the site's files",
        subcommands=(
            _make_query("view-user", "Show a user's banks", (_PARSABLE, *_VIEW_USER, _FORMAT, _FIELDS), "username"),
            _make_query("list-users", "List the members of banks", (*_LIST_USERS, _FORMAT)),
            _make_query("view-bank", "Show a bank", (*_VIEW_BANK, _FORMAT, _FIELDS), "bank"),
            _make_query("list-banks", "List banks", (Option("inactive", usage="Include inactive banks"), *_LIST)),
            _make_query("bank-info", "Show normalized shares and usage", _BANK_INFO),
            _make_query("view-queue", "Show the limits of a queue", (_PARSABLE, _FORMAT), "queue"),
            _make_query("list-queues", "List the limits of queues", _LIST),
            _make_query("view-project", "Show a project", (_PARSABLE, _FORMAT), "project"),
            _make_query("list-projects", "List projects", _LIST),
            *REFUSED,
        ),
    ),
)
