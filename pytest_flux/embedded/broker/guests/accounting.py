"""`accounting`: the queries of flux-accounting's service that the site's files can answer."""

from __future__ import annotations

import errno
import os
import pwd
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.service import ALL, Answer, Request, Service
from pytest_flux.embedded.broker.guests.account_text import choose_columns, format_rows
from pytest_flux.embedded.broker.guests.bank_tree import build_tree, format_info, format_tree
from pytest_flux.environment import site_environ
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol import changes
from pytest_flux.protocol.banks import (
    FOR_ADMINISTRATORS,
    NOT_MODELLED,
    USER_FILTERS,
    Accounts,
    BankQueue,
    decode_accounts,
)
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import ROLE_OWNER

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Handler
    from pytest_flux.embedded.broker.guests.account_text import Row

_USER_COLUMNS = (
    "creation_time mod_time active username userid bank default_bank shares job_usage fairshare max_running_jobs "
    "max_active_jobs max_nodes max_cores queues projects default_project max_sched_jobs"
).split()
_BANK_COLUMNS = "bank_id bank active parent_bank shares job_usage priority ignore_older_than".split()
_MEMBER_COLUMNS = "username active default_bank shares job_usage fairshare".split()
_PROJECT_COLUMNS = ("project_id", "project", "usage")
_PERIODS = 4
"""flux-accounting's default number of usage periods."""


class AccountingService(Service):
    """Each answer is the text that `flux account` prints."""

    name = "accounting"
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, config: Mapping[str, Any]) -> None:
        super().__init__(router, log)
        self._config = config

    def _find(self, request: Request) -> tuple[Handler, int, bool]:
        name = request.topic.partition(".")[2]
        if name in (*_QUERIES, *NOT_MODELLED, *FOR_ADMINISTRATORS):
            return AccountingService.answer, ROLE_OWNER if name in FOR_ADMINISTRATORS else ALL, False
        return super()._find(request)

    def answer(self, request: Request) -> Answer:
        """``{OPTION: value, ...}`` → ``{METHOD: text}``. flux-accounting reports any exception by name, as EINVAL."""
        name, accounts = request.topic.partition(".")[2], decode_accounts(self._config)
        command = name.replace("_", "-")
        if name not in _QUERIES or accounts is None:
            raise FluxError(errno.ENOSYS, f"{command} needs flux-accounting; embedded brokers only read bank files")
        try:
            return {name: _QUERIES[name](accounts, request.json())}
        except KeyError as error:
            text = f"missing key in payload: {error}"
        except (ValueError, TypeError, AttributeError, IndexError, OverflowError) as error:
            text = f"{type(error).__name__}: {error}"
        raise FluxError(errno.EINVAL, f"{command}: {text}")


def _user_name() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return str(os.getuid())


def _user_rows(accounts: Accounts) -> list[Row]:
    user = {"username": _user_name(), "userid": os.getuid()}
    return [
        {
            **bank._asdict(),
            **user,
            "queues": ",".join(accounts.queues if bank.queues is None else bank.queues),
            "projects": ",".join(bank.projects),
        }
        # flux-accounting's database returns the rows in the order of its index.
        for _, bank in sorted(accounts.banks.items())
    ]


def _find_row(kind: str, table: Mapping[str, Any], asked: Row) -> list[Row]:
    if asked[kind] not in table:
        raise ValueError(f"{kind} {asked[kind]} not found in {kind}_table")
    return [table[asked[kind]]._asdict()]


def _format_of(asked: Row) -> str | None:
    template: str | None = asked.get("format")
    if template is None:
        explain('a request to flux-accounting fails without the key "format"; add "format": ""')
    return template


def _view_user(accounts: Accounts, asked: Row) -> str:
    rows = [row for row in _user_rows(accounts) if row["username"] == asked["username"]]
    if asked.get("job_usage") and asked.get("fields"):
        raise ValueError("-J/--job-usage cannot be combined with --fields")
    columns = choose_columns(asked, _USER_COLUMNS)
    if asked.get("job_usage"):
        # The files have only the total, which we put into the current period.
        columns = ("username", "userid", "bank", "period", "value")
        rows = [
            {**row, "period": n, "value": 0.0 if n else row["job_usage"]} for row in rows for n in range(_PERIODS)
        ]
    elif not rows:
        raise ValueError(f"user {asked['username']} not found in association_table")
    elif asked.get("list_banks") and asked.get("format") == "":
        return "".join(f"{row['bank']}\n" for row in rows)
    return format_rows(rows, columns, asked.get("format"), as_table=bool(asked.get("parsable")))


def _list_users(accounts: Accounts, asked: Row) -> str:
    rows = sorted(_user_rows(accounts), key=lambda row: (row["creation_time"], row["bank"] != accounts.default))
    for column in USER_FILTERS:
        if (given := asked.get(column)) is None:
            continue
        if not isinstance(given, list):
            given = str(given).split(",")
        wanted = [str(value).strip() for value in given]
        if column in ("queues", "projects", "default_project"):
            rows = [row for row in rows if any(value.lower() in row[column].lower() for value in wanted)]
        else:
            rows = [row for row in rows if str(row[column]) in wanted]
    return format_rows(rows, choose_columns(asked, _USER_COLUMNS), _format_of(asked), as_table=not asked.get("json"))


def _view_bank(accounts: Accounts, asked: Row) -> str:
    if asked.get("tree") and asked.get("fields"):
        raise ValueError("--tree option does not support custom formatting")
    if asked.get("parsable") and not asked.get("tree"):
        raise ValueError("-P/--parsable can only be passed with -t/--tree")
    columns, rows = choose_columns(asked, _BANK_COLUMNS), _find_row("bank", accounts.tree, asked)
    text = format_rows(rows, columns, _format_of(asked), as_table=bool(asked.get("users")))
    if asked.get("format") or not (asked.get("tree") or asked.get("users")):
        return text
    users = [row for row in _user_rows(accounts) if row["job_usage"] or not asked.get("concise")]
    users = [row for row in users if row["active"] or not asked.get("active")]
    if asked.get("tree"):
        return format_tree(build_tree(accounts.tree, users), asked["bank"], is_parsable=bool(asked.get("parsable")))
    if members := [row for row in users if row["bank"] == asked["bank"]]:
        return f"{text}\n\n{format_rows(members, _MEMBER_COLUMNS, '', as_table=True)}"
    return f"{text}\n\nno users under {asked['bank']}"


def _list_banks(accounts: Accounts, asked: Row) -> str:
    rows = [bank._asdict() for bank in accounts.tree.values() if bank.active or asked.get("inactive")]
    return format_rows(rows, choose_columns(asked, _BANK_COLUMNS), _format_of(asked), as_table=not asked.get("json"))


def _bank_info(accounts: Accounts, asked: Row) -> str:
    return format_info(build_tree(accounts.tree, _user_rows(accounts)), asked, accounts.default)


def _queue_columns() -> list[str]:
    absent: list[str] = []
    if site_environ.has(changes.FEWER_QUEUE_COLUMNS):
        absent += ["min_nodes_per_job", "max_nodes_per_job", "max_time_per_job", "max_nodes_per_assoc"]
    if not site_environ.has(changes.QUEUE_TOTAL_COLUMNS):
        absent += ["max_nodes", "max_cores"]
    return [column for column in BankQueue._fields if column not in absent]


def _view_queue(accounts: Accounts, asked: Row) -> str:
    rows = _find_row("queue", accounts.queues, asked)
    return format_rows(rows, _queue_columns(), asked.get("format"), as_table=bool(asked.get("parsable")))


def _list_queues(accounts: Accounts, asked: Row) -> str:
    columns, rows = choose_columns(asked, _queue_columns()), [queue._asdict() for queue in accounts.queues.values()]
    return format_rows(rows, columns, asked.get("format"), as_table=not asked.get("json"))


def _view_project(accounts: Accounts, asked: Row) -> str:
    rows = _find_row("project", accounts.projects, asked)
    return _format_projects(rows, {"format": asked.get("format"), "json": not asked.get("parsable")})


def _list_projects(accounts: Accounts, asked: Row) -> str:
    return _format_projects([project._asdict() for project in accounts.projects.values()], asked)


def _format_projects(rows: list[Row], asked: Row) -> str:
    columns, template = choose_columns(asked, _PROJECT_COLUMNS), asked.get("format")
    # For projects, flux-accounting takes None for "no format", and '' for a format that prints empty lines.
    if template == "":
        return "\n" * len(rows)
    return format_rows(rows, columns, template or "", as_table=not asked.get("json"))


_QUERIES = {
    "view_user": _view_user,
    "list_users": _list_users,
    "view_bank": _view_bank,
    "list_banks": _list_banks,
    "bank_info": _bank_info,
    "view_queue": _view_queue,
    "list_queues": _list_queues,
    "view_project": _view_project,
    "list_projects": _list_projects,
}
