"""Let older Python files of Flux list the subprocesses of a newer broker (``changes.PROCESS_FLAGS``).

They pass each member of the answer to ``rexec.list`` to a constructor, which rejects those that it does not know. A
broker cannot leave the members out for them, because the requests of all releases look the same.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from pytest_flux.clock.patching.replacements import Place, Replacements

_NEW_FIELDS = frozenset(("bg", "waitable", "attached"))


def _replace_get(module: Any) -> Iterator[Place]:
    unknown = _NEW_FIELDS.difference(module.Subprocess.__dataclass_fields__)
    get = module.SubprocessListRPC.get

    def get_known_fields(self: Any) -> Any:
        answer = get(self)
        answer["procs"] = [{name: each[name] for name in each if name not in unknown} for each in answer["procs"]]
        return answer

    if unknown:
        yield module.SubprocessListRPC, "get", get_known_fields


def hide_new_fields() -> Replacements:
    """Give ``flux.subprocess``, once it is imported, only the fields that it knows. The result can undo that."""
    replacements = Replacements({"flux.subprocess": _replace_get}, keeps_patches=True)
    replacements.apply()
    return replacements
