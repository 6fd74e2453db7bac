"""The tables with the contents of flux-accounting's database.

The keys of ``[banks]``, ``[bank-queues]``, ``[bank-tree]`` and ``[bank-projects]`` are the columns of ``flux account
view-user``, ``list-queues``, ``list-banks`` and ``list-projects``, so a row of that output and a hand-written table
are read alike. A limit that is left out is unlimited. The last two tables only answer queries.
"""

from __future__ import annotations

from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any, NamedTuple

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_BANKS, MAX_CONFIG_DEPTH, MAX_SITE_BANKS

BANKS, QUEUES, TREE, PROJECTS = "banks", "bank-queues", "bank-tree", "bank-projects"
UNLIMITED = 2**31 - 1
"""The value that flux-accounting stores for "unlimited"."""

FOR_ADMINISTRATORS = (
    "add_bank add_config add_project add_queue add_user clear_usage delete_bank delete_config delete_project "
    "delete_queue delete_user edit_all_users edit_bank edit_config edit_factor edit_queue edit_user export_db "
    "export_json pop_db reset_factors scrub_old_jobs shutdown_service sync_userids"
).split()
"""The methods of flux-accounting's service that it denies to guests."""

NOT_MODELLED = (
    "jobs list_configs list_factors show_usage view_config view_factor view_job_records view_usage_report".split()
)
"""The methods for guests that need data which these tables lack."""

USER_FILTERS = (
    "active bank shares max_running_jobs max_active_jobs max_nodes max_cores queues projects default_project "
    "max_sched_jobs"
).split()
"""The columns by which ``list-users`` selects rows."""


class Bank(NamedTuple):
    """The user's membership of one bank, which flux-accounting calls an association.

    ``queues`` is None if the bank may use every queue.
    """

    bank: str
    default_bank: str = ""
    creation_time: int = 0
    mod_time: int = 0
    active: int = 1
    shares: int = 1
    job_usage: float = 0.0
    fairshare: float = 0.5
    max_running_jobs: int = UNLIMITED
    max_active_jobs: int = UNLIMITED
    max_nodes: int = UNLIMITED
    max_cores: int = UNLIMITED
    queues: tuple[str, ...] | None = None
    projects: tuple[str, ...] = ("*",)
    default_project: str = "*"
    max_sched_jobs: int = UNLIMITED


class BankQueue(NamedTuple):
    """The limits of a queue for each bank, with the columns of all releases.

    flux-accounting enforces neither the three limits per job, nor ``max_nodes`` and ``max_cores``.
    """

    queue: str
    min_nodes_per_job: int = 1
    max_nodes_per_job: int = 1
    max_time_per_job: int = 60
    priority: int = 0
    max_running_jobs: int = UNLIMITED
    max_nodes_per_assoc: int = UNLIMITED
    max_sched_jobs: int = UNLIMITED
    max_sched_nodes_per_assoc: int = UNLIMITED
    max_sched_cores_per_assoc: int = UNLIMITED
    max_nodes: int = UNLIMITED
    max_cores: int = UNLIMITED


class TreeBank(NamedTuple):
    """A bank in the site's hierarchy. The root has no parent."""

    bank: str
    bank_id: int = 0
    active: int = 1
    parent_bank: str = ""
    shares: int = 1
    job_usage: float = 0.0
    priority: float = 0.0
    ignore_older_than: int = 0


class Project(NamedTuple):
    """A project that the site has registered."""

    project: str
    project_id: int = 0
    usage: float = 0.0


RECORDS: dict[str, Any] = {BANKS: Bank, QUEUES: BankQueue, TREE: TreeBank, PROJECTS: Project}
"""The type of each table's rows, whose first field is the name."""


class Accounts(NamedTuple):
    """The user's banks, the name of the default one, and all that flux-accounting knows besides."""

    banks: dict[str, Bank]
    default: str
    queues: dict[str, BankQueue]
    tree: dict[str, TreeBank]
    projects: dict[str, Project]


class BankError(ProtocolError):
    """A mistake in the tables. ``key`` is its path, and ``problem`` describes it."""

    def __init__(self, key: tuple[str, ...], problem: str) -> None:
        super().__init__(f"{'.'.join(key)}: {problem}")
        self.key = key
        self.problem = problem


def decode_accounts(config: Mapping[str, Any]) -> Accounts | None:
    """Read the tables; None if the configuration has no banks. Raises BankError."""
    if BANKS not in config:
        if QUEUES in config:
            raise BankError((QUEUES,), "these limits apply to banks, but there are none: add [banks.NAME]")
        if tables := config.keys() & {TREE, PROJECTS}:
            raise BankError((min(tables),), "the user has no bank: add [banks.NAME], or the output of view-user")
        return None
    rows = _read_rows(config, BANKS, (*Bank._fields[1:], "default"))
    if not rows:
        raise BankError((BANKS,), "expected at least one bank, as in [banks.NAME]")
    default = _find_default(rows)
    banks = {name: _make_bank(name, row, default) for name, row in rows.items()}
    limits = _read_rows(config, QUEUES, (*BankQueue._fields[1:], "known"))
    if any(bank.queues for bank in banks.values()) and isinstance(config.get("queues"), dict):
        # flux-accounting only restricts the queues that it knows. Unless told otherwise, assume that it knows all.
        limits |= {name: {} for name in config["queues"] if name not in limits}
    queues = {name: BankQueue(name, **row) for name, row in limits.items() if row.pop("known", True)}
    listed = _read_rows(config, PROJECTS, Project._fields[1:])
    names = dict.fromkeys(["*", *listed, *(name for bank in banks.values() for name in bank.projects)])
    projects = {name: Project(name, index)._replace(**listed.get(name, {})) for index, name in enumerate(names, 1)}
    return Accounts(banks, default, queues, _make_tree(config, banks), projects)


def _make_tree(config: Mapping[str, Any], banks: dict[str, Bank]) -> dict[str, TreeBank]:
    """The hierarchy, in which each bank that has no known parent is a child of the root."""
    rows = _read_rows(config, TREE, TreeBank._fields[1:])
    root = next((name for name, row in rows.items() if row.get("parent_bank") == ""), "root")
    parents = {name: row.get("parent_bank") or root for name, row in rows.items()}
    tree = {}
    for index, name in enumerate(dict.fromkeys([root, *rows, *parents.values(), *banks]), 1):
        parent = "" if name == root else parents.get(name, root)
        tree[name] = TreeBank(name, **{"bank_id": index, **rows.get(name, {}), "parent_bank": parent})
    for name in rows:
        above = name
        for _ in range(MAX_CONFIG_DEPTH):
            above = above and tree[above].parent_bank
        if above:
            raise BankError((TREE, name, "parent_bank"), f"the parents do not lead to the root bank {root!r}")
    return tree


def most_rows(table: str) -> int:
    """The limit on the number of a table's rows."""
    return MAX_SITE_BANKS if table in (TREE, PROJECTS) else MAX_BANKS


def _read_rows(config: Mapping[str, Any], table: str, columns: tuple[str, ...]) -> dict[str, dict[str, Any]]:
    given = config.get(table, {})
    if not isinstance(given, dict):
        raise BankError((table,), f"expected tables such as [{table}.NAME], got {_short_repr(given)}")
    if len(given) > most_rows(table):
        raise BankError((table,), f"{len(given)} entries exceed the limit of {most_rows(table)}")
    rows = {}
    for name, row in given.items():
        if not _is_name(name):
            raise BankError((table, name), "expected a name of 1 to 255 printable characters")
        if not isinstance(row, dict):
            raise BankError((table, name), f"expected a table such as [{table}.NAME], got {_short_repr(row)}")
        for key in row:
            if key not in columns:
                near = get_close_matches(key, columns, 1)
                hint = f"did you mean {near[0]!r}?" if near else f"valid keys: {', '.join(columns)}"
                raise BankError((table, name, key), f"unknown key: {hint}")
        rows[name] = {key: _read_value((table, name, key), value) for key, value in row.items()}
    return rows


def _read_value(key: tuple[str, ...], value: object) -> object:
    column = key[-1]
    if column in ("queues", "projects"):
        names = value
        if isinstance(value, str):
            names = value.split(",") if value.strip() else []
        if isinstance(names, list) and value != [] and len(names) <= MAX_BANKS and all(map(_is_name, names)):
            return tuple(names)
        expected = f"a list of 1 to {MAX_BANKS} names"
    elif column in ("default_bank", "default_project", "parent_bank"):
        if _is_name(value) or (column, value) == ("parent_bank", ""):
            return value
        expected = "a name"
    elif column in ("active", "default", "known"):
        if isinstance(value, int) and value in (0, 1):
            return int(value)
        expected = "true or false"
    elif column in ("fairshare", "job_usage", "usage"):
        highest = 1 if column == "fairshare" else 1e300
        if isinstance(value, (int, float)) and not isinstance(value, bool) and 0 <= value <= highest:
            return float(value)
        expected = "a number from 0 to 1" if column == "fairshare" else "a number >= 0"
    elif (key[0], column) == (TREE, "priority"):
        if isinstance(value, (int, float)) and abs(value) < 2**63:
            return float(value)
        expected = "a number"
    elif column.startswith("max_"):
        if value == "unlimited" or (type(value) is int and 0 <= value <= UNLIMITED):
            return UNLIMITED if value == "unlimited" else value
        expected = f'an integer from 0 to {UNLIMITED}, or "unlimited"'
    else:
        if type(value) is int and abs(value) < 2**63:
            return value
        expected = "an integer"
    raise BankError(key, f"expected {expected}, got {_short_repr(value)}")


def _find_default(rows: dict[str, dict[str, Any]]) -> str:
    """The bank that is marked as the default, or else the one that the rows name, or else the only one."""
    marked = [name for name, row in rows.items() if row.get("default")]
    if len(marked) > 1:
        raise BankError((BANKS, marked[1], "default"), f"{marked[0]!r} is the default bank already")
    if marked:
        return marked[0]
    named = {name: row["default_bank"] for name, row in rows.items() if "default_bank" in row}
    default: str = next(iter(named.values()), next(iter(rows)))
    for name, value in named.items():
        if value != default or value not in rows:
            expected = repr(default) if default in rows else f"one of {', '.join(rows)[:200]}"
            raise BankError((BANKS, name, "default_bank"), f"expected {expected}, got {value!r}")
    if not named and (len(rows) > 1 or "default" in rows[default]):
        raise BankError((BANKS,), "no bank is the default: add default = true to one of them")
    return default


def _make_bank(name: str, row: dict[str, Any], default: str) -> Bank:
    values = {key: value for key, value in row.items() if key != "default"}
    # As in `flux account add-user`, the first project is the default, and everybody has the project "*".
    projects = values.get("projects", ())
    values["projects"] = projects if "*" in projects else (*projects, "*")
    project = values.setdefault("default_project", values["projects"][0])
    if project not in values["projects"]:
        text = f"expected one of {', '.join(values['projects'])[:200]}, got {project!r}"
        raise BankError((BANKS, name, "default_project"), text)
    return Bank(name, **{**values, "default_bank": default})


def _is_name(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) < 256 and value.isprintable()


def _short_repr(value: object) -> str:
    return repr(value)[:80]
