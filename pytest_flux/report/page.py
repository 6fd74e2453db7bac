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
from contextlib import suppress
from typing import Any

from pytest_flux.system.replacing import replacing
from pytest_flux.system.unpatched import open, os

NOT_A_REPORT = "refusing to overwrite a Python file or script; expected a file name such as report.html"

_START_OF_PAGE = b"<!DOCTYPE html>"
_SCRIPT_SUFFIXES = frozenset(
    ".py .pyi .ipynb .sh .bash .zsh .ksh .csh .tcsh .sbatch .slurm .lua .pl .rb .r .jl".split()
)
_DOCUMENT_SUFFIXES = frozenset(".html .htm .xhtml .txt .log".split())
_ESCAPES = {ord("<"): "\\u003c", ord(">"): "\\u003e", ord("&"): "\\u0026"}
_RUN_PAGE = os.path.join(os.path.dirname(__file__), "page")


def write(path: str, data: dict[str, Any], template: str = _RUN_PAGE) -> None:
    """Write the page for ``data`` to ``path`` atomically. Raises OSError.

    ``template`` is the path of an HTML file and its script, without ``.html`` and ``.js``.
    """
    if is_program(path):
        raise FileExistsError(errno.EEXIST, NOT_A_REPORT, path)
    with replacing(path) as file:
        file.write(render(data, template).encode())


def is_program(path: str) -> bool:
    """Whether a file is a test, a script or an executable. ``--report`` takes it if it is mistaken for a flag."""
    if not os.path.isfile(path):
        return False
    start = b""
    with suppress(OSError), open(path, "rb") as file:
        start = file.read(len(_START_OF_PAGE))
    if start == _START_OF_PAGE:
        return False
    suffixes = {os.path.splitext(name)[1].lower() for name in (path, os.path.realpath(path))}
    if start.startswith(b"#!") or suffixes & _SCRIPT_SUFFIXES:
        return True
    # On some file systems, every file is executable.
    if not start or start.lstrip().startswith(b"<") or suffixes & _DOCUMENT_SUFFIXES:
        return False
    return os.access(path, os.X_OK)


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
