"""Templates in paths, arguments and environment of jobs: ``{{id}}``, ``{{taskid}}``, ``{{node.id}}`` and so on."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, NamedTuple

from pytest_flux.protocol import fluid
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import compact_ascii, value_at
from pytest_flux.protocol.limits import MAX_TEMPLATE, Budget

Tag = Callable[[str], str | None]
"""Returns the text for a tag; None for an unknown tag, which is then not replaced."""

ReportError = Callable[[str], None]
"""Called with the error of a template, in the words of flux-core's shell."""


def render(template: str, tag: Tag, report_error: ReportError = lambda _: None) -> str:
    """Replace the tags in a template. From the first unclosed braces on, the text is not changed.

    Raises ProtocolError if the result exceeds MAX_TEMPLATE.
    """
    parts = template.split("{{")
    length = Budget("characters of a template", MAX_TEMPLATE)
    done = [parts[0]]
    known: dict[str, str | None] = {}
    for position, part in enumerate(parts[1:], start=1):
        name, end, rest = part.partition("}}")
        if not end:
            begin = len("{{".join((*parts[:position], "")).encode(errors="surrogateescape"))
            report_error(f"mustache template error at pos={begin}")
            done.append("{{" + "{{".join(parts[position:]))
            break
        if name not in known:
            # Cache the values: a long template may repeat tags that take time to compute, such as the id in words.
            known[name] = tag(name)
        text = known[name]
        done.append((f"{{{{{name}}}}}" if text is None else text) + rest)
        length.spend(len(done[-1]))
    return "".join(done)


class TagsOfTask(NamedTuple):
    """The tags of a task: its rank in the job, and its number on the node."""

    rank: int
    local_id: int


class Tags:
    """The values of tags in one job.

    ``nodes`` describes the node of each shell, ``tmpdir`` is the directory of this shell. ``f58`` is the job's id as
    the shell writes it. ``report_error`` is called once for each error, although templates are processed again for
    each task.
    """

    def __init__(
        self,
        job_id: int,
        f58: str,
        name: str,
        ntasks: int,
        nodes: Callable[[int], dict[str, Any]],
        size: int,
        tmpdir: str,
        report_error: ReportError,
    ) -> None:
        self._id = job_id
        self._f58 = f58
        self._nodes = nodes
        self._size = size
        self._report = report_error
        self._reported: set[str] = set()
        self._plain = {
            "name": name,
            "nnodes": str(size),
            "ntasks": str(ntasks),
            "size": str(ntasks),
            "tmpdir": tmpdir,
        }

    def render(self, template: str, *, node: int, task: TagsOfTask | None = None) -> str:
        """Replace the tags in a template for a shell and a task.

        If there is no shell with the rank ``node``, tags that begin with ``node.`` are not replaced.
        """
        if "{{" not in template:
            return template
        return render(template, lambda name: self._tag(name, node, task), self._report_once)

    def _report_once(self, text: str) -> None:
        if text not in self._reported:
            self._reported.add(text)
            self._report(text)

    @property
    def has_one_shell(self) -> bool:
        """Whether the job runs on a single node."""
        return self._size == 1

    def is_per_shell(self, template: str, task: TagsOfTask) -> bool:
        """Whether a template may have different results in different shells."""
        if self._size == 1:
            return False
        if "{{tmpdir}}" in template:
            return True
        first = self.render(template, node=0)
        return first != self.render(template, node=1) or first != self.render(template, node=0, task=task)

    def _tag(self, name: str, node: int, task: TagsOfTask | None) -> str | None:
        if name.startswith("jobid"):
            name = name[3:]
        elif name == "taskid":
            name = "task.id"
        if name.startswith("id"):
            return self._job_id(name)
        if name.startswith("task."):
            known = {"id": 0, "rank": 0, "index": 1, "localid": 1}
            return str(task[known[name[5:]]]) if task is not None and name[5:] in known else None
        if name.startswith("node."):
            return self._node(name[5:], node)
        return self._plain.get(name)

    def _job_id(self, name: str) -> str | None:
        if name[2:3] not in ("", "."):
            return None
        kind = name[3:] if name != "id" else "f58"
        try:
            return self._f58 if kind == "f58" else fluid.encode_fluid(self._id, kind)
        except ProtocolError:
            self._report_once(f"Invalid jobid encoding '{name}' specified")
            return None

    def _node(self, name: str, node: int) -> str | None:
        if not 0 <= node < self._size:
            return None
        if name in ("cores", "gpus", "ncores"):
            name = f"resources.{name}"
        value: Any = self._nodes(node)
        for part in name.split("."):
            if not isinstance(value, dict) or part not in value:
                return None
            value = value[part]
        return value if isinstance(value, str) else compact_ascii(value)


def job_name(jobspec: dict[str, Any]) -> str:
    """The name of a job: that in the jobspec, or else the name of its program."""
    name = value_at(jobspec, "attributes", "system", "job", "name")
    return name if isinstance(name, str) else os.path.basename(jobspec["tasks"][0]["command"][0])
