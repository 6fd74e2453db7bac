"""Which commands give a script its exit status."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pytest_flux.instance.history.scripts.outline import Command, Outline
    from pytest_flux.instance.history.scripts.records import Failure, Run

_CONDITION = re.compile(r"(?:\[\[?|test) |\(\(")
_MAY_GIVE_ONE = re.compile(r"(?:exit|return)(?: (?:1|\D.*))?")
ERREXIT = re.compile(r"(?:\bset|^#!).* -[a-zA-Z]*e|errexit")


def possible_ends(outline: Outline) -> list[Command]:
    """The commands whose status a script may exit with."""
    return [
        each
        for each in outline.commands
        if each.name == "exec"
        or (each.operator not in ("|", "|&", "&") and not each.is_condition and _is_last(each.end_of_chain()))
    ]


def ends_script(run: Run, failure: Failure, command: Command) -> bool:
    """Whether a script has exited with the status of a failure."""
    if failure.is_in_subshell:
        return False
    # The status of a trap is not that of the script.
    is_last = command.name != "trap" and _is_last(command.pipeline()[-1], is_sourced=failure.path != run.path)
    return failure.has_errexit or is_last


def _is_last(command: Command, *, is_sourced: bool = False) -> bool:
    """Whether a script exits after a command, with its status."""
    for each in command.lineage():
        if each.following is not None:
            return each.following.text == "exit"
        if each.function or each.keyword in ("for", "while", "until"):
            return False
    return not is_sourced


def ends_with_condition(outline: Outline, run: Run | None) -> bool:
    """Whether status 1 of a script only means that the condition of its last ``condition && command`` was false.

    ``run`` is None if the script was not watched. A bare test is a verification, and so is a chain of tests.
    """
    if any(_MAY_GIVE_ONE.fullmatch(each.text) for each in outline.commands):
        return False
    if run is None and any(map(ERREXIT.search, outline.lines)):
        return False
    finals = _final_commands(outline)
    # After a function, bash names the last command inside it.
    for failure in run.failures[-1:] if run else ():
        if not finals.isdisjoint(outline.at(failure.line)) and not _CONDITION.match(failure.command):
            return False
    return any(
        _CONDITION.match(each.text)
        and not _CONDITION.match(last := each.end_of_chain().text)
        and not re.match(r"exit|return|true$|:$", last)
        for each in finals
    )


def _final_commands(outline: Outline) -> set[Command]:
    """The commands of the last chain, also in the last block, loop or function."""
    finals: set[Command] = set()
    blocks: list[Command | None] = [None]
    for block in blocks:
        for each in outline.commands if block is None else outline.inside(block):
            if each.parent is block and not (each.is_condition or each.function or each.end_of_chain().following):
                finals.add(each)
                inner = each if each.keyword else outline.functions.get(each.name)
                if inner is not None and inner not in blocks:
                    blocks.append(inner)
    return finals
