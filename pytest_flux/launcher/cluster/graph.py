"""Read a site file without the resource graph that Fluxion keeps in the ``scheduling`` key of R.

The graph has a vertex for each core, so it is a thousand times larger than the rest of a site, and we never use it.
It is cut out of the text before the limits of a site apply. The JSON parser finds its end, but keeps no objects.
"""

from __future__ import annotations

import json
import re
import stat

from pytest_flux.protocol import limits
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.text import decode_text
from pytest_flux.system.unpatched import open, os

_KEY = re.compile(r'"scheduling"\s*:\s*(?=\{)')

_SMALL = 1 << 20
"""A file of up to this many bytes stays within the limits even with its graph."""

_SHORTEST_VALUE = 6
"""The average number of characters for each comma or bracket below which a text is no graph. Real ones have over 10.

This bounds the memory for arrays, which the parser does keep.
"""

_latest: dict[tuple[int, ...], str] = {}
"""The last result that had a graph. A site is read again for each test, and skipping a graph can take seconds."""


def read_without_graph(path: str) -> str:
    """The text of a file, with unchanged line numbers. Raises OSError, ProtocolError."""
    with open(path, "rb") as file:
        status = os.fstat(file.fileno())
        version = status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
        if version in _latest:
            return _latest[version]
        limit = limits.MAX_SITE_BYTES
        data = file.read(limit + 1)
        # UTF-16 has a zero byte beside each letter.
        if len(data) > limit and b'"scheduling"' in data.replace(b"\0", b""):
            limit = limits.MAX_SITE_GRAPH
            if status.st_size <= limit:
                data += file.read(limit + 1 - len(data))
    if max(len(data), status.st_size) > limit:
        raise ProtocolError(
            f"{path}: a site may have at most {limits.MAX_SITE_BYTES} bytes, or {limits.MAX_SITE_GRAPH} with "
            "Fluxion's graph: write hosts as ranges, and delete the key 'scheduling' from R"
        )
    text = decode_text(data, path)
    del data
    if len(text) > _SMALL and (shorter := _cut_graph(text, path)) is not None:
        text = shorter
        if stat.S_ISREG(status.st_mode):
            _latest.clear()
            _latest[version] = text
    return text


def _cut_graph(text: str, path: str) -> str | None:
    """Replace the first graph by an empty object; None if there is no graph."""
    if sum(map(text.count, ",[{")) * _SHORTEST_VALUE > len(text):
        return None
    # A queue or a property may also be called "scheduling".
    decoder, end = json.JSONDecoder(object_hook=lambda members: "graph" in members), 0
    while found := _KEY.search(text, end, limits.MAX_SITE_BYTES):
        start = found.end()
        try:
            is_graph, end = decoder.raw_decode(text, start)
        except json.JSONDecodeError as error:
            raise ProtocolError(f"{path}:{error.lineno}: {error.msg} (in the key 'scheduling')") from None
        except (ValueError, RecursionError) as error:
            raise ProtocolError(f"{path}: {error} (in the key 'scheduling')") from None
        if is_graph:
            return text[:start] + "{" + "\n" * text.count("\n", start, end) + "}" + text[end:]
    return None
