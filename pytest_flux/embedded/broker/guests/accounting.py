"""`accounting`: the queries of flux-accounting's service that the user's banks can answer."""

from __future__ import annotations

import errno
import json
import os
import pwd
import re
from string import Formatter

from pytest_flux.embedded.broker.core.service import ALL, Answer, Request, Service, method
from pytest_flux.protocol.banks import UNLIMITED, Accounts, BankQueue, decode_accounts
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.limits import MAX_FIELD_WIDTH, MAX_TEMPLATE, check_limit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router

    Row = dict[str, Any]

_USER_COLUMNS = (
    "creation_time mod_time active username userid bank default_bank shares job_usage fairshare max_running_jobs "
    "max_active_jobs max_nodes max_cores queues projects default_project max_sched_jobs"
).split()


class AccountingService(Service):
    """Each answer is the text that `flux account` prints."""

    name = "accounting"
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, config: Mapping[str, Any]) -> None:
        super().__init__(router, log)
        self._config = config

    def _read_accounts(self) -> Accounts:
        return decode_accounts(self._config) or Accounts({}, "", {})

    @method("view_user", roles=ALL)
    def view_user(self, request: Request) -> Answer:
        """``{username, parsable?, fields?, list_banks?, format}`` → ``{view_user}``."""
        return _run_query(request, self._view_user)

    @method("list_queues", roles=ALL)
    def list_queues(self, request: Request) -> Answer:
        """``{fields?, json?, format}`` → ``{list_queues}``."""
        return _run_query(request, self._list_queues)

    @method("view_queue", roles=ALL)
    def view_queue(self, request: Request) -> Answer:
        """``{queue, parsable?, format}`` → ``{view_queue}``."""
        return _run_query(request, self._view_queue)

    def _view_user(self, asked: Row) -> str:
        name, accounts = asked["username"], self._read_accounts()
        if asked.get("job_usage"):
            raise ValueError("embedded brokers keep no history of job usage")
        columns = _choose_columns(asked, _USER_COLUMNS)
        if name != _user_name():
            raise ValueError(f"user {name} not found in association_table")
        rows = [
            {
                **bank._asdict(),
                "username": name,
                "userid": os.getuid(),
                "queues": ",".join(accounts.queues if bank.queues is None else bank.queues),
                "projects": ",".join(bank.projects),
            }
            # flux-accounting's database returns the rows in the order of its index.
            for _, bank in sorted(accounts.banks.items())
        ]
        if asked.get("list_banks") and asked.get("format") == "":
            return "".join(f"{row['bank']}\n" for row in rows)
        return _format_rows(rows, columns, asked.get("format"), as_table=bool(asked.get("parsable")))

    def _list_queues(self, asked: Row) -> str:
        columns = _choose_columns(asked, BankQueue._fields)
        rows = [queue._asdict() for queue in self._read_accounts().queues.values()]
        if not rows:
            raise ValueError("no results found in query")
        return _format_rows(rows, columns, asked.get("format"), as_table=not asked.get("json"))

    def _view_queue(self, asked: Row) -> str:
        queue = self._read_accounts().queues.get(asked["queue"])
        if queue is None:
            raise ValueError(f"queue {asked['queue']} not found in queue_table")
        return _format_rows(
            [queue._asdict()], queue._fields, asked.get("format"), as_table=bool(asked.get("parsable"))
        )


def _run_query(request: Request, query: Callable[[Row], str]) -> Answer:
    """Run a query. flux-accounting reports any exception by its Python name, as EINVAL."""
    name = request.topic.partition(".")[2]
    try:
        return {name: query(request.json())}
    except KeyError as error:
        text = f"missing key in payload: {error}"
    except (ValueError, TypeError, AttributeError, IndexError, OverflowError) as error:
        text = f"{type(error).__name__}: {error}"
    raise FluxError(errno.EINVAL, f"{name.replace('_', '-')}: {text}")


def _user_name() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return str(os.getuid())


def _choose_columns(asked: Row, known: Sequence[str]) -> Sequence[str]:
    columns = asked["fields"].split(",") if asked.get("fields") else known
    if invalid := [column for column in columns if column not in known]:
        raise ValueError(f"invalid fields: {', '.join(invalid)}")
    check_limit("fields", len(columns), 10 * len(known))
    return columns


def _format_rows(rows: list[Row], columns: Sequence[str], template: str | None, *, as_table: bool) -> str:
    if template is None:
        # flux-accounting takes only '' for "no format", and fails if the key is missing from a request.
        raise AttributeError("'NoneType' object has no attribute 'format'")
    if template:
        return _fill_template(template, rows, columns)
    shown = [{name: "unlimited" if row[name] == UNLIMITED else row[name] for name in columns} for row in rows]
    if not as_table:
        return json.dumps(shown, indent=2)
    cells = [
        [str(bool(row[name])).lower() if name == "active" else str(row[name]) for name in columns] for row in shown
    ]
    widths = [max(map(len, column)) for column in zip(columns, *cells, strict=True)]
    header, *lines = (" | ".join(map(str.ljust, line, widths)) for line in (columns, *cells))
    return "\n".join([header, "-+-".join("-" * width for width in widths), *lines])


def _fill_template(template: str, rows: list[Row], columns: Sequence[str]) -> str:
    size = len(template)
    for _, field, spec, _ in Formatter().parse(template):
        if field is not None and (field not in columns or "{" in (spec or "")):
            raise ValueError(
                f"Invalid column name in format string: {field}.\nAvailable columns: {','.join(columns)}"
            )
        for digits in re.findall(r"[0-9]+", spec or ""):
            check_limit(f"width of field {field}", int(digits), MAX_FIELD_WIDTH)
            size += int(digits)
    check_limit("characters of output", size * len(rows), MAX_TEMPLATE)
    return "\n".join(template.format(**row) for row in ({name: name for name in columns}, *rows))
