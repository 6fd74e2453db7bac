"""`flux archive`: which files a pattern selects, and what happens to those that are in the way."""

from __future__ import annotations

from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.embedded.commands.content.archive import matches


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("[^a]*", ["b/c", "[x]", "^", "*"]),
        ("[!a]", ["^", "*"]),
        ("[a^]", ["a", "^"]),
        (r"\[x\]", ["[x]"]),
        (r"\*", ["*"]),
        ("b*", ["b/c"]),
    ],
)
def test_patterns_are_those_of_c(pattern: str, expected: list[str]) -> None:
    assert [name for name in ("a", "b/c", "[x]", "^", "*") if matches(name, pattern)] == expected


@pytest.mark.slow
def test_files_and_directories_in_the_way(engine, tmp_path: Path) -> None:
    script = """
        mkdir -p source/directory kept replaced/file full/file
        echo new >source/file
        touch kept/directory replaced/directory full/file/mine
        flux archive create -C source directory file
        flux archive extract -C kept
        flux archive extract -C replaced --overwrite
        ! flux archive extract -C full --overwrite
    """
    with pytest_flux.start(broker=engine) as flux:
        flux.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    assert (tmp_path / "kept/directory").is_file()
    assert (tmp_path / "replaced/directory").is_dir()
    assert (tmp_path / "kept/file").read_text() == (tmp_path / "replaced/file").read_text() == "new\n"
    assert (tmp_path / "full/file/mine").exists()
