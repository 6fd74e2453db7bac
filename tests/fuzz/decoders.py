"""All decoders of what comes from outside, each with a valid input or two. A decoder may end in ValueError only."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from pytest_flux.embedded.broker.exec.mustache import render
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.constraint import compile_constraint, parse_constraint
from pytest_flux.protocol.duration import parse_duration, parse_timestamp
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.hostlist import decode_host_ranges, decode_hostlist
from pytest_flux.protocol.idset import decode_idset, decode_ranges
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.jobspec import decode_jobspec, jobspec_counts, validate_jobspec
from pytest_flux.protocol.json_value import decode_json
from pytest_flux.protocol.message import FrameDecoder, decode_message
from pytest_flux.protocol.pmi import decode_response
from pytest_flux.protocol.pmi_server import PmiServer
from pytest_flux.protocol.resource_set import ResourceSet, resources_from_config
from pytest_flux.protocol.signed_jobspec import unwrap_none
from pytest_flux.protocol.stdlog import decode_entry
from pytest_flux.protocol.taskmap import decode_taskmap
from pytest_flux.storage.tar import TarDecoder

_CORES = {"rank": "0-3", "children": {"core": "0-7", "gpu": "0"}}
_SPEC: dict[str, Any] = {
    "version": 1,
    "resources": [{"type": "slot", "count": 2, "label": "t", "with": [{"type": "core", "count": 1}]}],
    "tasks": [{"command": ["a"], "slot": "t", "count": {"per_slot": 1}}],
    "attributes": {"system": {"duration": 0, "constraints": {"ranks": ["0"]}}},
}


def _jobspec(data: bytes) -> None:
    jobspec = decode_jobspec(data)
    validate_jobspec(jobspec)
    jobspec_counts(jobspec)


def _resources(data: bytes) -> None:
    resources = ResourceSet.decode(decode_json(data, bounded=True))
    ResourceSet.decode(resources.encode())
    _reject_large(resources)


def _resource_config(value: Any) -> None:
    _reject_large(resources_from_config(value))


def _reject_large(resources: ResourceSet) -> None:
    """A large set is valid, but takes long to decode. As seeds for more inputs, such sets would fill the pool."""
    if len(resources) > 1000:
        raise ValueError("too large for a seed")


def _constraint(data: bytes) -> None:
    compile_constraint(decode_json(data, bounded=True))


def _archive(data: bytes) -> None:
    decoder = TarDecoder()
    for _ in decoder.receive(data):
        pass
    decoder.close()


def _text(decode: Callable[[str], object]) -> Callable[[bytes], object]:
    return lambda data: decode(data.decode("utf-8", "surrogateescape"))


def _value(decode: Callable[[object], object]) -> Callable[[bytes], object]:
    return lambda data: decode(decode_json(data, bounded=True))


def _seed(value: object) -> bytes:
    return json.dumps(value).encode()


DECODERS: dict[str, tuple[Callable[[bytes], object], Sequence[bytes]]] = {
    "idset": (_text(decode_idset), [b"0-3,7", b"[1-2]"]),
    "ranges": (_text(decode_ranges), [b"0-4294967295,7"]),
    "hostlist": (_text(lambda text: decode_hostlist(text, limit=1 << 14)), [b"a[0-3,07]b,c"]),
    "hosts": (_text(decode_host_ranges), [b"a[0-3,07]b,c"]),
    "taskmap": (_text(decode_taskmap), [b"[[0,4,2,1]]", b"(vector,(0,4,2))"]),
    "duration": (_text(parse_duration), [b"1.5h", b"inf"]),
    "timestamp": (_text(parse_timestamp), [b"2026-01-01T00:00:00.5Z"]),
    "fluid": (_text(parse_fluid), [b"f2oLkTLb", b"0x1f", b"0000.0000.0001.0000"]),
    "json": (lambda data: decode_json(data, bounded=True), [b'{"a": [1, 2.5, null]}']),
    "jobspec": (_jobspec, [_seed(_SPEC)]),
    "resources": (_resources, [_seed({"version": 1, "execution": {"R_lite": [_CORES], "nodelist": ["a[0-3]"]}})]),
    "resource config": (_value(_resource_config), [_seed([{"hosts": "a[0-3]", "cores": "0-3", "gpus": "0"}])]),
    "constraint": (_constraint, [_seed({"and": [{"hostlist": ["a[0-3]"]}, {"not": [{"ranks": ["0-3"]}]}]})]),
    "constraint syntax": (_text(parse_constraint), [b"host:a[0-3] and -(rank:0 | x)"]),
    "eventlog": (_text(decode_eventlog), [b'{"timestamp":1.5,"name":"a","context":{}}\n']),
    "stream": (_value(decode_io), [_seed({"stream": "stdout", "rank": "0", "data": "eA==", "encoding": "base64"})]),
    "treeobj": (_value(treeobj.decode_treeobj), [_seed({"ver": 1, "type": "val", "data": "eA=="})]),
    "message": (decode_message, [b"\x8e\x01\x01\x06" + bytes(16)]),
    "frame": (FrameDecoder(limit=1 << 16).feed, [b"\xff\xee\x00\x12\x00\x00\x00\x14" + bytes(20)]),
    "pmi": (decode_response, [b"cmd=init rc=0 pmi_version=1\n"]),
    "pmi server": (lambda data: PmiServer(2).receive(0, data), [b"cmd=init pmi_version=1 pmi_subversion=1\n"]),
    "signed jobspec": (_text(unwrap_none), [b"dmVyc2lvbgBpMQA=.e30=.none"]),
    "log": (decode_entry, [b"<6>1 2026-01-01T00:00:00.5Z a b 0 - - c"]),
    "archive": (_archive, [b"a".ljust(512, b"\0")]),
    "template": (_text(lambda text: render(text, lambda name: name[1:])), [b"a{{id.f58}}-{{node}}"]),
}
