"""What we know about the releases of flux-core stands in one table."""

import re
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.release import FOLLOWED, describe_newer, parse_release
from tests.conftest import system_version

PACKAGE = Path(pytest_flux.__file__).parent
ROWS = {name: row for name, row in vars(changes).items() if isinstance(row, changes.Change)}

_NUMBER = r"(?<![\w.])v?0\.[5-9]\d(?!\d)"
_RELEASE = re.compile(
    rf"""
    ["'`\#].*{_NUMBER}    # in a string or a comment
    | [a-z][ ]{_NUMBER}   # in a sentence
    | [=<>][ ]\(0,[ ][5-9]\d\b
    """,
    re.VERBOSE,
)


def sources(folder):
    return [path for path in folder.rglob("*") if path.is_file() and "__pycache__" not in path.parts]


def test_only_the_table_names_releases():
    allowed = {PACKAGE / "protocol" / name for name in ("changes.py", "release.py", "release_policy.py")}
    # These pin the wheels of each release by their hashes.
    allowed.update((PACKAGE / "launcher/flux-python").iterdir())
    found = [
        f"{path.relative_to(PACKAGE)}: {line.strip()}"
        for path in sources(PACKAGE)
        if path not in allowed and path.suffix not in (".js", ".css")
        for line in path.read_text(encoding="utf-8").splitlines()
        if _RELEASE.search(line)
    ]
    assert found == []


@pytest.mark.parametrize(
    ("line", "is_release"),
    [
        ('VERSION = "0.88.0"', True),
        ('print(f"{name} follows 0.88.")', True),
        ("size = 1  # as in 0.88", True),
        ("_LAST = (0, 88)", True),
        ("if release >= (0, 91, 0):", True),
        ('ratio = "10.88 or 0.885"', False),
        ("seconds = max(limit - 1, 0.99 * seconds)", False),
        ("_NEAR = 0.75", False),
    ],
)
def test_what_counts_as_a_release(line, is_release):
    assert bool(_RELEASE.search(line)) == is_release


def test_each_row_is_used():
    paths = [path for folder in (PACKAGE, Path(__file__).parents[1]) for path in folder.rglob("*.py")]
    text = "".join(path.read_text(encoding="utf-8") for path in paths if path != Path(changes.__file__))
    words = set(re.findall(r"\b[A-Z][A-Z_]+\b", text))
    assert [name for name, row in ROWS.items() if name not in words and not row.installed] == []


def test_the_rows_are_ordered_by_release():
    assert list(ROWS) == sorted(ROWS, key=lambda name: parse_release(ROWS[name].since))


def test_the_followed_release_has_every_change():
    rows = [*ROWS.values(), *changes.COMMAND_LINE.values()]
    assert [row.title for row in rows if not row.is_in(parse_release(FOLLOWED))] == []


@pytest.mark.system_flux
def test_the_real_flux_is_not_newer_than_the_followed_release():
    """Otherwise, the comparisons with it fail for changes that we do not follow yet."""
    assert describe_newer("the real Flux", parse_release(system_version())) == ""


@pytest.mark.parametrize(
    ("version", "has_it"), [("", True), ("0.90.0", False), ("0.91.0", True), ("0.91.0-3-gabc", True), ("1.0.0", True)]
)
def test_a_site_has_the_changes_of_its_release(monkeypatch, version, has_it):
    monkeypatch.setenv(site_environ.VERSION, version)
    assert site_environ.has(changes.QUEUE_HOSTS) == has_it
