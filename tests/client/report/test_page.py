"""The page: complete in one file, and nothing in the data can get out of its place."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from pytest_flux.client.report import page
from tests.client.report.pages import NASTY, data_of, parsed


@pytest.mark.parametrize("nasty", NASTY)
def test_data_cannot_escape_its_script_element(nasty: str) -> None:
    data = {"title": nasty, nasty: [nasty, {"a": nasty}]}
    # What a browser takes for the end of a script is more than what Python's parser does.
    assert not set("<>&") & set(page.encode(data))
    scripts = parsed(page.render(data))
    assert set(scripts.texts) == {"data", "code"}
    assert json.loads(scripts.texts["data"]) == data
    assert scripts.texts["code"].rstrip().endswith("})();")


def test_nothing_is_loaded() -> None:
    text = page.render({})
    assert parsed(text).loaded == ["data:,"]
    assert "default-src 'none'" in text
    assert "http://" not in text.replace("http://www.w3.org/2000/svg", "")
    assert "https://" not in text


def test_file_is_written_whole_or_not_at_all(tmp_path: Path) -> None:
    path = tmp_path / "page.html"
    page.write(str(path), {"title": "one"})
    umask = os.umask(0o022)
    os.umask(umask)
    assert path.stat().st_mode & 0o777 == 0o666 & ~umask
    with pytest.raises(TypeError):
        page.write(str(path), {"title": object()})
    assert data_of(path.read_text(encoding="utf-8")) == {"title": "one"}
    assert [entry.name for entry in tmp_path.iterdir()] == ["page.html"]
    with pytest.raises(FileNotFoundError):
        page.write(str(tmp_path / "no" / "page.html"), {})


@pytest.mark.parametrize(
    ("name", "text", "mode"),
    [
        *(("test_it.py", "", 0o644), ("job.sh", "true", 0o644), ("a.out", "\x7fELF", 0o755)),
        *(("site.toml", "[queues]", 0o644), ("notes.txt", "old", 0o644), ("junit.xml", "<testsuites>", 0o644)),
    ],
)
def test_other_files_are_not_overwritten(tmp_path, name, text, mode):
    (path := tmp_path / name).write_text(text)
    path.chmod(mode)
    with pytest.raises(FileExistsError, match="refusing to overwrite"):
        page.write(str(path), {})
    assert path.read_text() == text


@pytest.mark.parametrize(("name", "text"), [("report", "<html>"), ("report.txt", ""), ("report.html", "old")])
def test_an_executable_document_is_replaced(tmp_path, name, text):
    """The report overwrites an old document even if it is executable, because on some file systems every file is."""
    (path := tmp_path / name).write_text(text)
    path.chmod(0o755)
    page.write(str(path), {})
    assert path.read_text() != text


def test_an_executable_report_is_replaced(tmp_path):
    page.write(path := str(tmp_path / "report"), {})
    os.chmod(path, 0o755)
    page.write(path, {"title": "the second run"})
    assert "the second run" in (tmp_path / "report").read_text()
