"""The GPUs that each task may use: the shell options ``gpu-affinity`` and ``gpu-env`` (flux-core's gpubind.c)."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from pytest_flux.embedded.broker.exec.affinity import cpu_map
from pytest_flux.embedded.broker.exec.options import (
    ERROR,
    WARNING,
    Message,
    ShellFailure,
    expect,
    plugin_failure,
    shell_options,
)
from pytest_flux.embedded.broker.resource import discovery
from pytest_flux.embedded.broker.resource.config import fake_gpu_vendor
from pytest_flux.environment import fake_node, site_environ
from pytest_flux.protocol import changes, site_model
from pytest_flux.protocol.hwloc import AMD, NVIDIA
from pytest_flux.protocol.json_value import value_at

_PLUGIN = "gpu-affinity"
_VARIABLES = {NVIDIA: "CUDA_VISIBLE_DEVICES", AMD: "ROCR_VISIBLE_DEVICES"}


def is_constrained(jobspec: dict[str, Any], config: Mapping[str, Any]) -> bool:
    """Whether the site lets the job open only its own devices, so that its libraries number them from 0."""
    if not site_environ.has(changes.CONSTRAINED_GPUS):
        return False
    if value_at(jobspec, "attributes", "system", "exec", "bulkexec", "test-constrained-resources"):
        return True
    configured = value_at(config.get("exec"), "sdexec-constrain-resources")
    if configured is None:
        # ``cluster=`` leaves that key out, because real brokers would need systemd for it.
        configured = value_at(config.get(site_model.TABLE), "constrained-resources")
    return bool(configured)


def vendor_of_machine(gpus: list[int]) -> str | None:
    """The vendor of these GPUs, or of all if there are none. None if it is unknown, or if there are several."""
    vendors = discovery.gpu_vendors()
    if gpus and gpus[-1] >= len(vendors):
        return None
    found = {vendors[gpu] for gpu in gpus} or set(vendors)
    return found.pop() if len(found) == 1 else None


def vendor_of_fake_node(config: Mapping[str, Any], rank: int) -> str:
    """The vendor of a fake node's GPUs. The site's own job shells would know it, so there is always an answer."""
    vendor = fake_gpu_vendor(config, rank) or os.environ.get(fake_node.GPU_VENDOR)
    return AMD if vendor == AMD else NVIDIA


class GpuBinding:
    """Gives the ``gpus`` of a shell to its ``ntasks`` tasks. ``vendor`` is None if it is unknown.

    Raises ShellFailure for an invalid ``gpu-env``. ``messages`` are for the job's output.
    """

    def __init__(
        self, jobspec: dict[str, Any], gpus: list[int], vendor: str | None, ntasks: int, *, is_constrained: bool
    ) -> None:
        options = shell_options(jobspec)
        self._affinity = options.get("gpu-affinity", "on")
        self._gpus = list(range(len(gpus))) if is_constrained else gpus
        self._ntasks = ntasks
        self.messages: list[Message] = []
        self._variable = _VARIABLES[NVIDIA]
        self._unset: list[str] = []
        if self._affinity != "off" and site_environ.has(changes.GPU_ENV):
            self._variable = _VARIABLES[self._choose_vendor(options.get("gpu-env", "auto"), vendor)]
            self._unset = [name for name in _VARIABLES.values() if name != self._variable]

    def _choose_vendor(self, option: str, found: str | None) -> str:
        expect(option, str, _PLUGIN, (ERROR, "gpu-env shell option must be a string", _PLUGIN))
        if option in _VARIABLES:
            return option
        if option != "auto":
            raise plugin_failure(_PLUGIN, (ERROR, f"invalid gpu-env shell option: {option}", _PLUGIN))
        if found is not None:
            return found
        if self._gpus:
            text = "gpu-env=auto: GPU vendor unknown or mixed, using nvidia (set gpu-env to override)"
            self.messages.append((WARNING, text, _PLUGIN))
        return NVIDIA

    def apply(self, environ: dict[str, str], local_id: int) -> None:
        """Tell the libraries of a task which GPUs to use. Raises ShellFailure for an invalid map."""
        if self._affinity == "off":
            return
        environ[self._variable] = ",".join(map(str, self._visible(local_id)))
        environ.setdefault("CUDA_DEVICE_ORDER", "PCI_BUS_ID")
        for name in self._unset:
            environ.pop(name, None)

    def _visible(self, local_id: int) -> list[int]:
        if self._affinity == "per-task":
            each = len(self._gpus) // self._ntasks
            return self._gpus[local_id * each : (local_id + 1) * each]
        if isinstance(self._affinity, str) and self._affinity.startswith("map:"):
            text = self._affinity.removeprefix("map:")
            try:
                return sorted(cpu_map(text, self._ntasks)[local_id])
            except ShellFailure as failure:
                error_message = (ERROR, f"failed to parse gpu map {text}", _PLUGIN)
                raise plugin_failure(_PLUGIN, failure.messages[0], error_message) from None
        # An invalid id hides all GPUs from a job that has none.
        return self._gpus or [-1]
