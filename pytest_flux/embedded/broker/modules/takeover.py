"""Replace our job manager by flux-core's, for jobtap plugins in C.

Such a plugin calls functions of flux-core's job manager, so it can only be loaded there. If flux-core is installed,
its modules can run next to this broker (process.py). The modules that deal with jobs must all be replaced
together: ours call one another directly, but flux-core's send messages (RFC 27 and 32). Ended jobs are not lost:
flux-core's modules find them in the KVS. A scheduler in its own process is loaded again, because it greets a job
manager only once.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.modules.process import find_flux, find_module
from pytest_flux.embedded.broker.modules.table import JOB_MODULES
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.schedulers import QMANAGER

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.modules.process import ModuleProcess
    from pytest_flux.embedded.broker.modules.table import Modules
    from pytest_flux.protocol.message import Message

_Step = tuple[str, "dict[str, Any]"]
"""A request to load or remove a module: topic and payload."""


def take_over(
    router: Router, modules: Modules, processes: Iterable[ModuleProcess], plugin: str, request: Message
) -> None:
    """Replace the job modules, then forward the request to load ``plugin``. FluxError ENOSYS without flux-core.

    ``modules`` are the loaded built-in modules with their arguments, and ``processes`` are the others. If one of them
    cannot be replaced, all changes are undone.
    """
    if QMANAGER in modules:
        text = 'C plugins do not work with the embedded scheduler="fluxion": use an installed Flux with Fluxion'
        raise FluxError(errno.ENOSYS, f"{plugin}: {text}")
    if router.owner != os.getuid():
        text = "C plugins need flux-core's job manager, which would reject the unsigned jobs of role='guest'"
        raise FluxError(errno.ENOSYS, f"{plugin}: {text}")
    files = find_files(os.environ)
    if len(files) < len(JOB_MODULES):
        text = "C plugins need the job manager of an installed flux-core, whose `flux` must be on PATH"
        raise FluxError(errno.ENOSYS, f"{plugin}: {text}")
    loaded = [name for name in JOB_MODULES if name in modules]
    arguments = {name: modules.arguments(name) for name in loaded}

    def load(name: str, path: str) -> _Step:
        return "module.load", {
            "path": path,
            "args": [f"{key}={value}" if value else key for key, value in arguments[name].items()],
        }

    def remove(name: str) -> _Step:
        return "module.remove", {"name": name}

    changes = [(remove(name), load(name, name)) for name in reversed(loaded)]
    changes += [(load(name, files[name]), remove(name)) for name in loaded]
    for process in processes:
        if "sched" in process.services:
            stop, start = remove(process.name), ("module.load", process.load_payload)
            changes = [(stop, start), *changes, (start, stop)]

    def done(count: int, failure: str) -> None:
        if not failure:
            router.request(request)
            return
        # flux-core's modules refused something, for example an argument that only our scheduler has: undo the
        # changes.
        back = [undo for _, undo in reversed(changes[:count])]
        _take(router, back, lambda *_: router.refuse(request, errno.EINVAL, f"{plugin}: {failure}"))

    _take(router, [step for step, _ in changes], done)


def _take(router: Router, steps: Sequence[_Step], done: Callable[[int, str], None], count: int = 0) -> None:
    """Send requests until one fails. ``done`` gets the number of successful ones, and the error."""
    if count == len(steps):
        done(count, "")
        return
    topic, payload = steps[count]

    def answered(answer: Message) -> None:
        if answer.errnum:
            what = " ".join([topic, payload.get("path") or payload["name"], *payload.get("args", ())])
            done(count, f"{what}: {answer.text() or os.strerror(answer.errnum)}")
        else:
            _take(router, steps, done, count + 1)

    router.rpc(topic, payload, answered)


def find_files(environ: Mapping[str, str]) -> dict[str, str]:
    """The files of flux-core's job modules, by the names of the modules. Only installed modules are included."""
    if find_flux(environ) is None:
        return {}
    return {name: file for name in JOB_MODULES if (file := find_module(name, environ)) is not None}
