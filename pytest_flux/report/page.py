r"""Write the page: one HTML file that contains style, script and data, and loads nothing.

The data is JSON in a script element of type ``application/json``. HTML has no escapes in such an element: its content
ends at the first ``</script``, and ``<!--`` has a special meaning, too (HTML, section 4.12.1.3). So every ``<``,
``>`` and ``&`` is written as JSON's ``\u`` escape, which is possible because these characters only occur in strings.
As a result, the output of jobs or the names of tests cannot become markup. In addition, the script inserts texts only
as text, and the page's Content-Security-Policy forbids it to load or send anything.
"""

from __future__ import annotations

import json
from typing import Any

from pytest_flux.system.optional_features import read_umask
from pytest_flux.system.unpatched import open, os, tempfile

_ESCAPES = {ord("<"): "\\u003c", ord(">"): "\\u003e", ord("&"): "\\u0026"}
_RUN_PAGE = os.path.join(os.path.dirname(__file__), "page")


def write(path: str, data: dict[str, Any], template: str = _RUN_PAGE) -> None:
    """Write the page for ``data`` to ``path`` atomically. Raises OSError.

    ``template`` is the path of an HTML file and its script, without ``.html`` and ``.js``.
    """
    if os.path.exists(path) and not os.path.isfile(path):
        # A pipe or a device, such as /dev/null, must not be replaced by a file. Nor must a link, below.
        with open(path, "w", encoding="utf-8") as file:
            file.write(render(data, template))
        return
    path = os.path.realpath(path)
    directory = os.path.dirname(path)
    descriptor, temporary = tempfile.mkstemp(dir=directory, prefix=".flux-report-")
    try:
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write(render(data, template))
        os.chmod(temporary, 0o666 & ~read_umask())
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise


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
