"""The topology of a node in hwloc's XML: its cores, memories and gpus.

The XML lists objects in the order of their logical indices, so this module does not need the library hwloc.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_CORES, check_limit
from pytest_flux.protocol.resource_set import Node

if TYPE_CHECKING:
    from xml.etree.ElementTree import Element

_COMPUTING = ("CUDA", "NVML", "OpenCL", "RSMI")

NVIDIA, AMD = "nvidia", "amd"
"""The vendors of GPUs, as the shell option ``gpu-env`` names them."""

_PCI_VENDORS = {"10de": NVIDIA, "1002": AMD}


class Topology:
    """The objects of a node. Raises ProtocolError if the XML does not come from hwloc."""

    def __init__(self, xml: str) -> None:
        from xml.etree import ElementTree

        if "<!ENTITY" in xml:
            # Refuse entities: hwloc writes none, and a few entities can expand to a text of any size.
            raise ProtocolError("invalid hwloc topology: it defines entities")
        try:
            self._root = ElementTree.fromstring(xml)
        except ElementTree.ParseError as error:
            raise ProtocolError(f"invalid hwloc topology: {error}") from None
        if self._root.tag != "topology" or self._root.find("object") is None:
            raise ProtocolError("invalid hwloc topology")

    def objects(self, kind: str) -> list[Element]:
        """The objects of one type, in the order of their logical indices."""
        names = (kind, "socket") if kind == "package" else (kind,)  # hwloc 1 calls a package "socket".
        return [one for one in self._root.iter("object") if one.get("type", "").lower() in names]

    def gpus(self, *, once: bool = True) -> list[str]:
        """The PCI addresses of gpus. ``once``: list a gpu once even if several APIs (CUDA, OpenCL) know it."""
        found: list[tuple[str, str]] = []
        for address, device in _devices(self._root, ""):
            backend = _infos(device).get("Backend", "")
            known = any(address == other and backend != other_backend for other, other_backend in found if address)
            if backend in _COMPUTING and not (known and once):
                found.append((address, backend))
        return [address for address, _ in found]

    def gpu_vendors(self) -> list[str | None]:
        """The vendor of each gpu; None if it is another one, or unknown."""
        # The attribute reads "CLASS [VENDOR:DEVICE] ...".
        kinds = {one.get("pci_busid"): one.get("pci_type", "") for one in self.objects("pcidev")}
        return [_PCI_VENDORS.get(kinds.get(address, "").partition("[")[2][:4]) for address in self.gpus()]

    def cores_with(self, cpus: Iterable[int]) -> int:
        """The number of cores that have at least one of these CPUs, which are numbered as in the operating system."""
        wanted = {str(cpu) for cpu in cpus}
        return sum(
            any(one.get("type") == "PU" and one.get("os_index") in wanted for one in core.iter("object"))
            for core in self.objects("core")
        )

    def hostname(self) -> str | None:
        """The name of the host on which the XML was written, if it is known."""
        return next((name for one in self.objects("machine") if (name := _infos(one).get("HostName"))), None)

    def node(self, hostname: str) -> Node:
        """The cores and gpus of the topology. Raises ProtocolError if it has no cores, or too many cores or gpus."""
        cores, gpus = len(self.objects("core")), len(self.gpus())
        if not cores:
            raise ProtocolError("the topology has no cores")
        check_limit("cores in a topology", cores, MAX_CORES)
        check_limit("gpus in a topology", gpus, MAX_CORES)
        return Node(hostname, (1 << cores) - 1, (1 << gpus) - 1)


def _infos(one: Element) -> dict[str | None, str]:
    return {info.get("name"): info.get("value", "") for info in one.findall("info")}


def _devices(within: Element, address: str) -> Iterator[tuple[str, Element]]:
    """The operating system's devices, each with the address of the PCI device that contains it."""
    for one in within.findall("object"):
        if one.get("type") == "OSDev":
            yield address, one
        yield from _devices(one, one.get("pci_busid", address))


def encode_topology(cores: int, gpus: int) -> str:
    """The XML of a node with one package, one CPU per core, and NVIDIA GPUs."""
    everything = (1 << cores) - 1
    allowed = f'allowed_cpuset="{_bitmap(everything)}" allowed_nodeset="0x1"'
    lines = [
        '<?xml version="1.0" encoding="UTF-8"?>',
        '<!DOCTYPE topology SYSTEM "hwloc2.dtd">',
        '<topology version="2.0">',
        f"<object {_attributes('Machine', 0, everything)} {allowed}>",
        f"<object {_attributes('Package', 0, everything)}>",
        f"<object {_attributes('NUMANode', 0, everything)}/>",
    ]
    for core in range(cores):
        lines += (
            f"<object {_attributes('Core', core, 1 << core)}>",
            f"<object {_attributes('PU', core, 1 << core)}/>",
            "</object>",
        )
    lines.append("</object>")
    for gpu in range(gpus):
        # The PCI class 0302 is a 3D controller. mpibind looks for the device type 1, a GPU, and reads its number from
        # the name. Older releases of flux-core count only the backend CUDA.
        lines += (
            f'<object type="PCIDev" pci_busid="0000:{gpu + 1:02x}:00.0" pci_type="0302 [10de:0000] [10de:0000] 00">',
            f'<object type="OSDev" name="nvml{gpu}" subtype="NVML" osdev_type="1">',
            '<info name="Backend" value="CUDA"/>',
            '<info name="GPUVendor" value="NVIDIA Corporation"/>',
            '<info name="GPUModel" value="Simulated GPU"/>',
            f'<info name="NVIDIAUUID" value="GPU-00000000-0000-0000-0000-{gpu:012x}"/>',
            "</object>",
            "</object>",
        )
    return "\n".join((*lines, "</object>", "</topology>", ""))


def _attributes(kind: str, index: int, cpus: int) -> str:
    cpuset = _bitmap(cpus)
    sets = f'cpuset="{cpuset}" complete_cpuset="{cpuset}" nodeset="0x1" complete_nodeset="0x1"'
    return f'type="{kind}" os_index="{index}" {sets}'


def _bitmap(mask: int) -> str:
    """Format a set as hwloc does: in words of 32 bits, the highest first."""
    return ",".join(hex(mask >> shift & 0xFFFFFFFF) for shift in reversed(range(0, mask.bit_length(), 32)))
