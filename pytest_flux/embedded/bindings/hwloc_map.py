"""The hwloc topology of a node: flux-core's ``rhwloc_map.h``, which has no manual page.

``flux.sdexec.map`` uses the topology to find the processors, memories and PCI addresses of cores and GPUs.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Any

from pytest_flux.embedded.bindings.ffi import NULL, chars, ctype, fail, ffi, put, set_error, text
from pytest_flux.embedded.bindings.library import F, Library
from pytest_flux.embedded.bindings.library import function as _function
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hwloc import Topology
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.system.unpatched import os

_TYPES = ("machine", "numanode", "package", "die", "group", "core", "pu", "bridge", "pcidev", "osdev", "misc")

lib = Library("")


def function(signature: str) -> Callable[[F], F]:
    """A decorator that adds a function to this library."""
    return _function(signature, lib)


class Map(Topology):
    """A ``rhwloc_map_t``."""

    ctype = ctype("rhwloc_map_t *")


def _gpus(map_: Map) -> list[str]:
    return map_.gpus(once="FLUX_HWLOC_GPU_NO_DEDUP" not in os.environ)


def _bits(mask: str | None) -> set[int]:
    """The numbers of the set bits in a mask like ``0x00000001,0x0000ffff`` (32 bits per word, highest word first)."""
    value = 0
    for word in (mask or "0").split(","):
        value = value << 32 | int(word or "0", 16)
    return {bit for bit in range(value.bit_length()) if value >> bit & 1}


@function("char * -> rhwloc_map_t *")
def rhwloc_map_create(xml: Any) -> Any:
    """Read a topology: rhwloc_map.h."""
    try:
        return Map(text(xml) or "")
    except ProtocolError:
        return fail(errno.EINVAL, NULL)


@function("rhwloc_map_t * -> void")
def rhwloc_map_destroy(m: Any) -> None:
    """Do nothing, because Python frees the topology: rhwloc_map.h."""


@function("rhwloc_map_t *, char * -> int")
def rhwloc_map_count_type(m: Any, type: Any) -> int:
    """How many objects of a type there are: rhwloc_map.h."""
    kind = (text(type) or "").lower()
    if m is not NULL and kind == "gpu":
        return len(_gpus(m)) or -1
    if m is NULL or kind not in _TYPES:
        return int(fail(errno.EINVAL))
    return len(m.objects(kind))


@function("rhwloc_map_t *, flux_error_t *, char *, char **, char ** -> int")
def rhwloc_map_cores(m: Any, errp: Any, cores: Any, cpus_out: Any, mems_out: Any) -> int:
    """The processors and memories of cores, as idsets: rhwloc_map.h."""
    if NULL in (m, cores, cpus_out, mems_out):
        set_error(errp, "Invalid argument")
        return int(fail(errno.EINVAL))
    words, cpus, there = text(cores) or "", set(), m.objects("core")
    try:
        wanted = decode_site_idset(words)
    except ProtocolError:
        set_error(errp, f"invalid core ID string: {words}")
        return int(fail(errno.EINVAL))
    for core in wanted:
        if core >= len(there):
            set_error(errp, f"core {core} not found in node topology")
            return int(fail(errno.ENOENT))
        cpus |= _bits(there[core].get("cpuset"))
    nodes = [node for node in m.objects("numanode") if cpus & _bits(node.get("cpuset"))]
    put(cpus_out, chars(encode_idset(sorted(cpus))))
    put(mems_out, chars(encode_idset(sorted({int(node.get("os_index", "0")) for node in nodes}))))
    return 0


@function("rhwloc_map_t *, char *, flux_error_t * -> char **")
def rhwloc_map_gpu_pci_addrs(m: Any, gpus: Any, errp: Any) -> Any:
    """The PCI addresses of GPUs, as an array that ends with NULL: rhwloc_map.h."""
    if NULL in (m, gpus):
        set_error(errp, "Invalid argument")
        return fail(errno.EINVAL, NULL)
    words, there = text(gpus) or "", _gpus(m)
    try:
        wanted = decode_site_idset(words)
    except ProtocolError:
        set_error(errp, f'idset_decode("{words}") failed')
        return fail(errno.EINVAL, NULL)
    for gpu in wanted:
        if gpu >= len(there):
            set_error(errp, f"gpu{gpu} not found in local topology (gpu count={len(there)})")
            return fail(ffi.errno, NULL)
        if not there[gpu]:
            set_error(errp, f"Failed to find PCI ancestor of GPU (logical id={gpu})")
            return fail(errno.ENODEV, NULL)
    return [*(chars(there[gpu]) for gpu in wanted), NULL]


@function("char ** -> void")
def rhwloc_map_strv_free(strv: Any) -> None:
    """Do nothing, because Python frees the array: rhwloc_map.h."""


@function("void * -> void")
def free(ptr: Any) -> None:
    """Do nothing, because Python frees the string: free(3)."""
