"""What an administrator does to a running instance: drain nodes and stop queues."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from pytest_flux.client.hints import nearest
from pytest_flux.client.resources import Resources
from pytest_flux.instance.errors import named

if TYPE_CHECKING:
    from pytest_flux.client import Flux

Nodes = int | str | Iterable[int] | Iterable[str]
"""A rank, a host name, an idset such as ``"0-3"``, a hostlist such as ``"gpu[1-4]"``, or a list of ranks or hosts."""


def drain(flux: Flux, nodes: Nodes, reason: str | None) -> None:
    """Stop new jobs from starting on nodes."""
    named(f"drain({nodes!r})", lambda: Resources(flux).drain(_targets("drain", nodes), reason))


def undrain(flux: Flux, nodes: Nodes) -> None:
    """Let new jobs start on drained nodes."""
    named(f"undrain({nodes!r})", lambda: Resources(flux).undrain(_targets("undrain", nodes)))


def _targets(method: str, nodes: Nodes) -> str:
    items = list(nodes) if isinstance(nodes, Iterable) and not isinstance(nodes, str) else [nodes]
    if items and all(type(item) is int for item in items):
        return ",".join(map(str, sorted(set(items))))  # type: ignore[type-var]
    if items and all(isinstance(item, str) and item for item in items):
        return ",".join(map(str, items))
    raise TypeError(f"{method}({nodes!r}): expected a rank, a host name, or a list of either")


def set_queue(flux: Flux, name: str | None, *, start: bool, reason: str | None = None) -> None:
    """Start or stop one queue, or all queues if ``name`` is None."""
    method = "start_queue" if start else "stop_queue"
    request: dict[str, object] = {"start": start, "all": name is None}
    if name is not None:
        names = flux.rpc("job-manager.queue-list", {}, nodeid=0).get()["queues"]
        if name not in names:
            hint = nearest(str(name), names) if names else f"the instance has no named queues, so call {method}()"
            raise ValueError(f"{method}({name!r}): no such queue: {hint}")
        request["name"] = name
    if reason is not None:
        request["reason"] = reason
    named(f"{method}({name!r})", lambda: flux.rpc("job-manager.queue-start", request, nodeid=0).get())
