"""The hierarchy of banks, as `flux account view-bank --tree` and `flux account bank-info` print it."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.guests.account_text import Row
    from pytest_flux.protocol.banks import TreeBank

_INFO_WIDTHS = {"Shares": 10, "Norm Shares": 12, "Usage": 13, "Norm Usage": 12, "Level FS": 10, "Type": 5}


class Node:
    """A bank, or a user in a bank. ``path`` leads from the root to this node, which has ``share`` of the site."""

    def __init__(self, row: Row, above: Sequence[Node], share: float) -> None:
        self.row, self.share, self.path = row, share, [*above, self]
        self.is_user = "username" in row
        self.name: str = row["username" if self.is_user else "bank"]
        self.children: list[Node] = []

    def walk(self, key: Callable[[Node], Any] = lambda _: 0) -> Iterator[Node]:
        """Yield this node and all below it, with siblings in the order of ``key``."""
        yield self
        for child in sorted(self.children, key=key):
            yield from child.walk(key)


def build_tree(banks: dict[str, TreeBank], users: list[Row]) -> Node:
    """Return the root bank."""
    below: dict[str, list[Row]] = {}
    for bank in banks.values():
        below.setdefault(bank.parent_bank, []).append(bank._asdict())
    for user in users:
        below.setdefault(user["bank"], []).append(user)
    root = Node(below[""][0], (), 1.0)
    for node in root.walk():
        rows = [] if node.is_user else below.get(node.name, [])
        total = sum(row["shares"] for row in rows)
        node.children = [Node(row, node.path, node.share * row["shares"] / total if total else 0) for row in rows]
    return root


def format_tree(root: Node, bank: str, *, is_parsable: bool) -> str:
    """The text of ``view-bank --tree``."""
    top = next(node for node in root.walk() if node.name == bank and not node.is_user)
    lines = [_tree_line(0, ["Bank", "Username", "Active", "RawShares", "RawUsage", "Fairshare"], is_parsable)]
    for node in top.walk():
        row = node.row
        usage = round(row["job_usage"], 2) if node is top else row["job_usage"]
        cells = [row["bank"], row.get("username", ""), "true" if row["active"] else "false", row["shares"], usage]
        if node.is_user:
            cells.append(row["fairshare"])
        lines.append(_tree_line(len(node.path) - len(top.path), list(map(str, cells)), is_parsable))
    return "\n".join(lines) + "\n"


def _tree_line(depth: int, cells: list[str], is_parsable: bool) -> str:
    bank, user, *others = cells
    aligned = bank.ljust(20) + user.rjust(20 - depth) + "".join(cell.rjust(20) for cell in others)
    return " " * depth + ("|".join(cells) if is_parsable else aligned)


def format_info(root: Node, asked: Row, default_bank: str) -> str:
    """The text of ``bank-info``. Raises ValueError."""
    subtree = asked.get("tree") or asked.get("tree_no_users")
    # Without a name, flux-accounting looks for the user that runs its service, not for the caller.
    name = asked.get("user") or subtree or asked.get("to_root") or "flux"
    targets = [node for node in root.walk(lambda node: node.name) if node.name == name]
    if not targets:
        raise ValueError(f'Could not find "{name}"')

    def is_shown(node: Node, below: Node) -> bool:
        return all(each.name != asked.get("exclude") for each in node.path[len(below.path) :])

    if subtree:
        nodes = [node for top in targets for node in top.walk(lambda node: node.name) if is_shown(node, top)]
        nodes = [node for node in nodes if asked.get("tree") or not node.is_user or node in targets]
    else:
        nodes = [node for target in targets if is_shown(target, root) for node in target.path]
    marked = default_bank if asked.get("user") and any(node.is_user for node in targets) else ""
    widths = {
        key: width for key, width in _INFO_WIDTHS.items() if asked.get("verbose") or key not in ("Usage", "Type")
    }
    rows = [
        _info_cells(node, marked, is_exact=bool(asked.get("verbose") and asked.get("parsable"))) for node in nodes
    ]
    titles = {key: key.replace("Level", "Norm").replace(" ", "_") if asked.get("parsable") else key for key in widths}
    if not asked.get("noheader"):
        rows.insert(0, {"Name": "Name", **titles})
    if asked.get("parsable"):
        return "\n".join("|".join(row[key] for key in ("Name", *widths)) for row in rows)
    return "\n".join(
        " ".join([row["Name"].ljust(20), *(row[key].rjust(widths[key]) for key in widths)]) for row in rows
    )


def _info_cells(node: Node, marked: str, *, is_exact: bool) -> dict[str, str]:
    depth, usage, total = len(node.path) - 1, node.row["job_usage"], node.path[0].row["job_usage"]
    fairshare = node.row.get("fairshare", math.nan if depth else math.inf)
    return {
        "Name": " " * (depth + node.is_user) + node.name + ("*" if node.name == marked and not node.is_user else ""),
        "Shares": str(node.row["shares"]),
        "Norm Shares": f"{node.share:.6f}",
        "Usage": f"{usage:.1f}",
        "Norm Usage": f"{usage / total if total else float(depth == 0):.6f}",
        "Level FS": f"{fairshare:.6f}" if is_exact else f"{fairshare:.3f}".replace("nan", "--"),
        "Type": "User" if node.is_user else "Bank",
    }
