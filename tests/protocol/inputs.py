"""Inputs for parsers: a sample topology, mutated values and fragmented data."""

from __future__ import annotations

import random
from typing import Any

TOPOLOGY = """<?xml version="1.0" encoding="UTF-8"?>
<!DOCTYPE topology SYSTEM "hwloc.dtd">
<topology><object type="Machine"><info name="HostName" value="somewhere"/>
  <object type="NUMANode" os_index="0" cpuset="0x0000000f"/>
  <object type="NUMANode" os_index="1" cpuset="0x00000001,0x00000000"/>
  <object type="Socket">
    <object type="Core" cpuset="0x00000005"/>
    <object type="Core" cpuset="0x0000000a"/>
    <object type="Core" cpuset="0x00000001,0x00000000"/>
  </object>
  <object type="PCIDev" pci_busid="0000:01:00.0">
    <object type="OSDev"><info name="Backend" value="CUDA"/></object>
    <object type="OSDev"><info name="Backend" value="OpenCL"/></object>
  </object>
  <object type="PCIDev" pci_busid="0000:02:00.0">
    <object type="OSDev"><info name="Backend" value="RSMI"/></object>
    <object type="OSDev"><info name="Backend" value="RSMI"/></object>
    <object type="OSDev"><info name="Backend" value="Net"/></object>
  </object>
</object></topology>"""

VALUES: tuple[Any, ...] = (None, True, 0, -1, 2**70, 1.5, float("nan"), "", "x", [], [None], {}, {"": None}, [[]])


def mutate(value: Any, chance: random.Random) -> Any:
    """A value with something wrong somewhere in it."""
    if chance.random() < 0.15 or not isinstance(value, (dict, list)) or not value:
        return chance.choice(VALUES)
    if isinstance(value, list):
        index = chance.randrange(len(value))
        return [*value[:index], mutate(value[index], chance), *value[index + 1 :]]
    key = chance.choice(list(value))
    changed = dict(value)
    if chance.random() < 0.2:
        del changed[key]
    elif chance.random() < 0.1:
        changed[chance.choice(("x", "with", "count", "system"))] = chance.choice(VALUES)
    else:
        changed[key] = mutate(value[key], chance)
    return changed


def slices(data: bytes, sizes: list[int]) -> list[bytes]:
    """``data`` in pieces of the given sizes, then the rest."""
    pieces = []
    for size in sizes:
        pieces.append(data[:size])
        data = data[size:]
    return [*pieces, data]
