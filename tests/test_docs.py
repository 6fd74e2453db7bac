"""docs/ says what the source says: pages are linked, and every file and function that they name exists."""

from __future__ import annotations

import ast
import functools
import io
import pydoc
import re
import runpy
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from packaging.version import Version

from pytest_flux.instance.settings import NAMES
from pytest_flux.instance.submission import _JOBSPEC_KEYWORDS, _OTHER_KEYWORDS
from pytest_flux.launcher.flux_start import OPTIONS
from pytest_flux.plugin.settings.interface import MARKER
from pytest_flux.plugin.settings.resolve_settings import FRESH
from tests.release_check.versions import released
from tests.surface import api_pages

ROOT = Path(__file__).parent.parent
DOCS = ROOT / "docs"
MAP = DOCS / "architecture"
MAINTAINING = DOCS / "maintaining"
PACKAGE = ROOT / "pytest_flux"
README = ROOT / "README.rst"

# ``dir/file.py``, ``dir/file.py:Class.method``, ``dir/``; in a drawing the same without quotes.
_REFERENCE = re.compile(r"``([\w./-]+\.(?:py|rst|dot|toml)(?::[\w.]+)?|\.ci/run|[\w./]*\w/)``")
_DRAWN = re.compile(r"[\w/]+/\w+\.py|[\w/]+/(?=\")")
_MODULE = re.compile(r"``(pytest_flux(?:\.\w+)+)")
_FILE = re.compile(r"[\w/]+\.py\b")
# `text <file>`_, or .. _text: file
_LINK = re.compile(r"<([\w./-]+)(?:#[\w-]+)?>`_|^\.\. _[^:]+: ([\w./-]+)$", re.MULTILINE)


def _pages() -> list[Path]:
    return [*sorted(MAP.glob("*.rst")), *sorted(MAINTAINING.glob("*.rst")), ROOT / "CONTRIBUTING.rst"]


def _links(page: Path) -> set[str]:
    return {found[1] or found[2] for found in _LINK.finditer(page.read_text(encoding="utf-8"))}


def _anchor(title: str) -> str:
    return "-".join(re.findall(r"[a-z0-9]+", title.lower()))


def _exists(page: Path, section: str) -> bool:
    """Whether there is such a page, with a section of this title or anchor if one is given."""
    if not page.exists():
        return False
    titles = re.findall(r"^(.+)\n[-=~]+$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return not section or _anchor(section) in map(_anchor, titles)


def _find(path: str) -> Path | None:
    return next((place / path for place in (PACKAGE, ROOT) if (place / path).exists()), None)


@functools.cache
def _names(path: Path) -> frozenset[str]:
    """What a module defines: ``function``, ``CONSTANT``, ``Class``, ``Class.method``, ``Class.attribute``."""

    def defined(body: list[ast.stmt], prefix: str) -> Iterator[str]:
        for node in body:
            if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
                yield prefix + node.name
            if isinstance(node, ast.ClassDef):
                yield from defined(node.body, f"{prefix}{node.name}.")
            elif isinstance(node, ast.Assign):
                yield from (prefix + target.id for target in node.targets if isinstance(target, ast.Name))
            elif isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                yield prefix + node.target.id

    return frozenset(defined(ast.parse(path.read_text(encoding="utf-8")).body, ""))


def _problem(reference: str) -> str | None:
    """Why a reference leads nowhere, and where its name is defined if it has moved."""
    path, _, name = reference.partition(":")
    found = _find(path)
    if found is not None and (not name or name in _names(found)):
        return None
    wanted = name or Path(path).name
    moved = [
        str(other.relative_to(PACKAGE))
        for other in PACKAGE.rglob("*.py")
        if (wanted in _names(other) if name else other.name == wanted)
    ]
    reason = "no such file" if found is None else f"no {name} in it"
    return f"{reference}: {reason}; {wanted} is in {', '.join(moved) or 'no file'}"


def test_written_pages_are_current() -> None:
    pages = runpy.run_path(str(DOCS / "reference.py"))["render"]()
    assert {"reference.rst", "api.rst", "embedded.rst", "platforms.rst", "troubleshooting.rst"} <= pages.keys()
    stale = [page for page, text in pages.items() if (DOCS / page).read_text(encoding="utf-8") != text]
    assert stale == [], "run: python docs/reference.py"


def test_the_index_of_symptoms_leads_to_each_entry() -> None:
    sections = {
        page.name: page.read_text(encoding="utf-8").partition("\nTroubleshooting\n-")[2].partition("\n---")[0]
        for page in DOCS.glob("*.rst")
    }
    entries = {
        f"{page}#{_anchor(title)}" for page, text in sections.items() for title in re.findall("(?m)^(.+)\n~+$", text)
    }
    index = (DOCS / "troubleshooting.rst").read_text(encoding="utf-8")
    assert entries
    assert set(re.findall(r"<(\S+)>`__", index)) == entries


def test_the_api_pages_show_signatures_and_docstrings() -> None:
    pages = api_pages()
    signature = r"FluxInstance.kill\(\)\n~+\s+.. code-block:: text\s+kill\(rank: int \| None = None\) -> None"
    assert re.search(rf"{signature}\s+Kill the instance immediately", pages)
    assert re.search(r"FluxInstance.size\n~+\s+.. code-block:: text\s+size: int\s+The number of brokers.", pages)
    assert re.findall(r"\.\. auto\w+::|:\w+:`", pages) == []


def test_the_api_pages_show_nothing_internal() -> None:
    assert re.findall(r"(?m)^    .*[ (\[]_[A-Za-z]\w*.*|.*(?:Internal:|NoReturn|caught_in).*", api_pages()) == []


def test_only_what_works_is_listed_as_supported() -> None:
    _, _, supported = (DOCS / "embedded.rst").read_text(encoding="utf-8").partition("Supported commands\n")
    _, _, services = (MAINTAINING / "compatibility.rst").read_text(encoding="utf-8").partition("Supported services\n")
    listed = set(re.findall(r"[\w-]+", supported + services))
    assert {"view-user", "view_user", "undrain"} <= listed
    assert listed & {"add-bank", "show-usage", "topo-get", "register-backing"} == set()


def test_lists_of_options_and_keywords_are_complete() -> None:
    keywords = [*NAMES, FRESH]
    assert [name for name in keywords if f"{name}=" not in MARKER] == []
    reference = (DOCS / "reference.rst").read_text(encoding="utf-8")
    assert [name for name in keywords if not re.search(rf"``{name}(=\w+)?``", reference)] == []
    jobs = (DOCS / "jobs.rst").read_text(encoding="utf-8")
    assert [name for name in (*_JOBSPEC_KEYWORDS, *_OTHER_KEYWORDS) if f"``{name}``" not in jobs] == []
    own = [option.name for option in OPTIONS if option.group == 3 and option.name]
    assert len(own) > 5
    page = (DOCS / "flux-start.rst").read_text(encoding="utf-8")
    assert [name for name in own if not re.search(rf"^``--{name}\b", page, re.MULTILINE)] == []


def test_each_setting_has_one_row_in_the_reference() -> None:
    rows = re.findall(r"\* - ``(\w+)``\n +- ``(.+)``\n +- (.+)", (DOCS / "reference.rst").read_text(encoding="utf-8"))
    assert rows[0] == ("size", "1", "``--flux-size``")
    assert sorted(name for name, _, _ in rows) == sorted(NAMES)


@pytest.mark.parametrize("index", [DOCS / "index.rst", MAP / "index.rst"], ids=["docs", "architecture"])
def test_index_leads_to_every_page(index: Path) -> None:
    in_sidebar = set(re.findall(r"^   (?:\w+ <)?([\w-]+)>?$", index.read_text(encoding="utf-8"), re.MULTILINE))
    assert {page.stem for page in index.parent.glob("*.rst")} - {"index"} == in_sidebar


def test_contributing_leads_to_every_page_for_maintainers() -> None:
    pages = {page.stem for page in MAINTAINING.glob("*.rst")}
    toctree = (DOCS / "contributing.rst").read_text(encoding="utf-8")
    assert set(re.findall(r"^   maintaining/([\w-]+)$", toctree, re.MULTILINE)) == pages
    assert {f"docs/maintaining/{page}.rst" for page in pages} <= _links(ROOT / "CONTRIBUTING.rst")


def test_index_leads_to_the_map_and_to_contributing() -> None:
    links = _links(DOCS / "index.rst")
    assert {"architecture/index.rst", "../CONTRIBUTING.rst"} <= links


@pytest.mark.parametrize(
    "page",
    [*DOCS.rglob("*.rst"), *ROOT.glob("*.rst")],
    ids=lambda page: str(page.relative_to(ROOT)),
)
def test_links_lead_somewhere(page: Path) -> None:
    assert [link for link in _links(page) if not (page.parent / link).exists()] == []
    sections = re.findall(r"<([\w./-]*)#([\w-]+)>`_", page.read_text(encoding="utf-8"))
    assert [(file, anchor) for file, anchor in sections if not _exists(page.parent / (file or page), anchor)] == []


def test_messages_and_comments_name_pages_and_sections_that_exist() -> None:
    mention = re.compile(r'(?:"([^"\n]+)" in )?docs/([\w/-]+\.rst)(?:#([\w-]+))?')
    named = {
        (page, title or anchor)
        for path in [*PACKAGE.rglob("*.py"), *PACKAGE.rglob("*.bash")]
        for title, page, anchor in mention.findall(path.read_text(encoding="utf-8"))
    }
    assert ("sandbox.rst", "Without bubblewrap") in named
    assert [(page, section) for page, section in named if not _exists(DOCS / page, section)] == []


def test_modules_name_files_that_exist() -> None:
    """Every Python file that a comment or docstring in the package mentions exists."""
    # Files of users may have the names of standard modules.
    others = {"conftest.py", "setup.py", "test_a.py", "_test.py", *(f"{name}.py" for name in sys.stdlib_module_names)}
    files = {path.name for folder in (PACKAGE, ROOT / "tests", DOCS) for path in folder.rglob("*.py")} | others
    named = {
        f"{path.relative_to(ROOT)}: {name}"
        for path in PACKAGE.rglob("*.py")
        for name in _FILE.findall(path.read_text(encoding="utf-8"))
        if Path(name).name not in files
    }
    assert named == set()


def test_description_of_the_package_has_no_links_to_files() -> None:
    text = runpy.run_path(str(DOCS / "description.py"))["describe"](README.read_text(encoding="utf-8"))
    assert "docs/index.rst" in _links(README)
    assert re.findall(r"^\.\. _.*: (?!https:).*", text, re.MULTILINE) == []


@pytest.mark.slow
# docutils still uses a function that Pygments 3 deprecates.
@pytest.mark.filterwarnings("ignore:get_lexer_by_name:DeprecationWarning")
def test_description_of_the_package_is_valid() -> None:
    text = runpy.run_path(str(DOCS / "description.py"))["describe"](README.read_text(encoding="utf-8"))
    docutils = pytest.importorskip("docutils.core", reason="docutils, of the extra `docs`, is not installed")
    messages = io.StringIO()
    docutils.publish_string(text, settings_overrides={"warning_stream": messages})
    assert messages.getvalue() == ""


def test_citation_is_of_the_last_release() -> None:
    text = (ROOT / "CITATION.cff").read_text(encoding="utf-8")
    assert f"\nversion: {max(released(), key=Version)}\n" in text


@pytest.mark.slow
def test_site_builds_without_a_warning(tmp_path: Path) -> None:
    pytest.importorskip("furo", reason="the extra `docs` is not installed")
    argv = [sys.executable, "-m", "sphinx", "-q", "-W", "-n", "--keep-going", "-b", "html", str(DOCS), str(tmp_path)]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=300)
    assert done.stderr == ""
    assert done.returncode == 0
    index = (tmp_path / "index.html").read_text(encoding="utf-8")
    assert 'href="architecture/index.html"' in index
    assert "_downloads" not in index
    assert 'href="contributing.html"' in index
    assert 'href="maintaining/releasing.html"' in index
    assert "Running tests" in (tmp_path / "contributing.html").read_text(encoding="utf-8")
    jobs = (tmp_path / "api/jobs.html").read_text(encoding="utf-8")
    assert 'id="job-wait"' in jobs
    assert re.search(r'\) -&gt; <a [^>]*href="#pytest-flux-jobresult"', jobs)
    assert 'id="changelog"' in (tmp_path / "changelog.html").read_text(encoding="utf-8")
    # An option whose two hyphens have become a dash cannot be copied.
    pages = "".join(page.read_text(encoding="utf-8") for page in tmp_path.rglob("*.html"))
    assert re.findall(r"(?<!\w)\N{EN DASH}[a-z][\w-]*", pages) == []


@pytest.mark.parametrize("page", _pages(), ids=lambda page: page.stem)
def test_files_and_functions_exist(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    references = _REFERENCE.findall(text)
    assert references
    assert [problem for reference in references if (problem := _problem(reference))] == []
    assert [name for name in _MODULE.findall(text) if pydoc.locate(name) is None] == []


@pytest.mark.parametrize(
    ("reference", "problem"),
    [
        ("embedded/broker/core/router.py", None),
        ("embedded/broker/core/router.py:Router.request", None),
        ("tests/test_imports.py:UNUSED_ANYWHERE", None),
        ("embedded/broker/kvs/", None),
        ("embedded/broker/nowhere/router.py", "no such file; router.py is in embedded/broker/core/router.py"),
        ("embedded/broker/core/service.py:Router", "no Router in it; Router is in embedded/broker/core/router.py"),
        ("embedded/broker/core/router.py:Router.nothing", "no Router.nothing in it; Router.nothing is in no file"),
    ],
)
@pytest.mark.slow
def test_what_does_not_exist_is_found(reference: str, problem: str | None) -> None:
    assert _problem(reference) == (problem and f"{reference}: {problem}")


@pytest.mark.parametrize("source", sorted(MAP.glob("*.dot")), ids=lambda source: source.stem)
def test_drawing_is_current_and_shown(source: Path) -> None:
    stamp = runpy.run_path(str(MAP / "draw.py"))["stamp"]
    drawing = source.with_suffix(".svg").read_text(encoding="utf-8")
    assert drawing.startswith(stamp(source.read_bytes())), "run: python docs/architecture/draw.py"
    page = source.with_suffix(".rst").read_text(encoding="utf-8")
    assert f".. image:: {source.stem}.svg\n" in page
    assert f"<{source.name}>`_" in page
    references = _DRAWN.findall(source.read_text(encoding="utf-8").replace("\\n", "\n"))
    assert [problem for reference in references if (problem := _problem(reference))] == []


@pytest.mark.tools
@pytest.mark.skipif(shutil.which("dot") is None, reason="no Graphviz: `dot` is not on PATH")
@pytest.mark.parametrize("source", sorted(MAP.glob("*.dot")), ids=lambda source: source.stem)
def test_drawing_is_without_mistakes(source: Path) -> None:
    assert "</svg>" in runpy.run_path(str(MAP / "draw.py"))["draw"](source.read_bytes())
