r"""Write the page: one HTML file that contains style, script and data, and loads nothing.

The data is JSON in a script element of type ``application/json``. HTML has no escapes in such an element: its content
ends at the first ``</script``, and ``<!--`` has a special meaning, too (HTML, section 4.12.1.3). So every ``<``,
``>`` and ``&`` is written as JSON's ``\u`` escape, which is possible because these characters only occur in strings.
As a result, the output of jobs or the names of tests cannot become markup. In addition, the script inserts texts only
as text, and the page's Content-Security-Policy forbids it to load or send anything.
"""

from __future__ import annotations

import errno
import json
import re
from contextlib import suppress
from typing import Any

from pytest_flux.system.replacing import named_descriptor, replacing
from pytest_flux.system.unpatched import open, os

NOT_A_REPORT = "refusing to overwrite a file that is not an HTML page; expected a file name such as report.html"

_START_OF_PAGE = re.compile(rb"\s*<(!doctype )?html", re.IGNORECASE)
_ESCAPES = {ord("<"): "\\u003c", ord(">"): "\\u003e", ord("&"): "\\u0026"}
_RUN_PAGE = os.path.join(os.path.dirname(__file__), "page")


def write(path: str, data: dict[str, Any], template: str = _RUN_PAGE) -> None:
    """Write the page for ``data`` to ``path`` atomically. Raises OSError.

    ``template`` is the path of an HTML file and its script, without ``.html`` and ``.js``.
    """
    if is_other_file(path):
        raise FileExistsError(errno.EEXIST, NOT_A_REPORT, path)
    with replacing(path) as file:
        file.write(render(data, template).encode())


def is_other_file(path: str) -> bool:
    """Whether a report would destroy something else. ``--report`` takes a word if it is mistaken for a flag."""
    suffix = os.path.splitext(os.path.realpath(path))[1].lower()
    # /dev/stdout may lead to a log, which is not replaced.
    if not os.path.isfile(path) or suffix in (".html", ".htm") or named_descriptor(path) is not None:
        return False
    start = b"unreadable"
    with suppress(OSError), open(path, "rb") as file:
        start = file.read(100)
    # An empty file comes from mktemp, unless it is a module such as __init__.py.
    return not _START_OF_PAGE.match(start) if start else suffix == ".py"


def render(data: dict[str, Any], template: str = _RUN_PAGE) -> str:
    """The HTML of the page."""
    page = _part(f"{template}.html")
    parts = {"STYLE": _part(f"{_RUN_PAGE}.css"), "SCRIPT": _part(f"{template}.js"), "DATA": encode(data)}
    for name, text in parts.items():
        before, after = page.split(f"@{name}@")
        page = f"{before}{text}{after}"
    return page


def encode(data: dict[str, Any]) -> str:
    """Encode data as JSON that is safe in a script element."""
    return json.dumps(data, separators=(",", ":")).translate(_ESCAPES)


def _part(path: str) -> str:
    with open(path, encoding="utf-8") as file:
        return file.read()
