"""Find the projects in examples/, and save the snippets in docs/ as files."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

ROOT = Path(__file__).parent.parent.parent
SNIPPET = re.compile(r"^\.\. code-block:: python\n\n((?:    .*\n|\n)+)", re.MULTILINE)
OTHER_FILE = re.compile(
    r"^\.\. code-block:: (?:ini|toml|sh|text)\n\n(    #!.*\n)?    [#;] (\w+\.\w+)\n((?:    .*\n|\n)+)", re.MULTILINE
)


def write_snippets(page: Path, directory: Path) -> dict[str, str]:
    """Save each snippet of a page in the file that its first line names. Return the Python files."""
    source = page.read_text(encoding="utf-8")
    files: dict[str, str] = {}
    for text in map(textwrap.dedent, SNIPPET.findall(source)):
        name = re.match(r"# (\S+\.py)\n", text)
        assert name is not None, f"{page.name}: a snippet does not say which file it is: {text[:60]}"
        files[name[1]] = files.get(name[1], "") + text
    others = [(file, interpreter + text) for interpreter, file, text in OTHER_FILE.findall(source)]
    for file, text in [*files.items(), *others]:
        (directory / file).write_text(textwrap.dedent(text), encoding="utf-8")
    return files


def write_starter(directory: Path) -> None:
    """Save the starter's files, without the other snippets of its page."""
    files = write_snippets(ROOT / "docs" / "starter.rst", directory)
    for name in files.keys() - {"tool.py", "test_tool.py", "test_real.py"}:
        (directory / name).unlink()


EXAMPLE = ROOT / "examples" / "script"
