"""List what differs between two releases of flux-core, where this package follows it.

``python tests/parity/compare_release.py OLD NEW [--bindings PLACE] [--tests]``. OLD and NEW are source trees,
installations (a prefix), or revisions of a clone: ``flux-core@v0.88.0``. Compare like with like: an installation has
no manual pages of configuration and attributes, and shows the names of topics only. PLACE is a wheel of the new
`flux-python`, or an installation of the new release; by default, NEW. The C modules and functions that its Python
files use and that our replacement lacks are listed.

``members`` are those of JSON objects in C: payloads, events, what is in the KVS. ``--tests`` adds the titles of
the tests that flux-core's suite has gained or lost, which say what has changed for users. ``run_suite.py`` runs them.
``=`` after a line names files of this package that already have the word: look there first.
"""

from __future__ import annotations

import argparse
import functools
import io
import re
import runpy
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

Surface = dict[str, dict[str, str]]
"""For each heading, the names below it, each with what belongs to it: arguments, or values."""

_HEADINGS = (
    *("C modules", "C functions", "constants", "commands", "services", "members", "options", "configuration"),
    *("attributes", "RFCs", "tests"),
)
_C_MODULE = re.compile(r"^\s*(?:from|import) _flux(?:\.| import )(\w+)", re.MULTILINE)
_COMMENT = re.compile(r"/\*.*?\*/|//[^\n]*", re.DOTALL)
_DECLARATION = re.compile(
    r"\b((?:flux|idset|hostlist|resourcecount|rhwloc)_\w+) *\(([^;{}()]*(?:\([^()]*\)[^;{}()]*)*)\) *;"
)
_ENUM = re.compile(r"\benum\b[\w\s]*\{([^}]*)\}")
_ENUMERATOR = re.compile(r"\b((?:FLUX|IDSET|TASKMAP|RESOURCECOUNT)_\w+)\s*(?:=([^,]*))?")
_MACRO = re.compile(r"^#\s*define +((?:FLUX|IDSET|TASKMAP|RESOURCECOUNT)_\w+)[ \t]+(\S.*)", re.MULTILINE)
_BUILTIN = re.compile(r'optparse_reg_subcommand \(p,\s*"([\w-]+)"')
_HANDLER = re.compile(r'FLUX_MSGTYPE_REQUEST,\s*(?:\.\w+ = )?"([\w.*-]+)"')
_TOPIC = re.compile(rb"\0([a-z][a-z-]*\.[a-z][a-z.-]*)(?<!\.c)(?=\0)")
_PACKED = re.compile(r'pack(?:_ex)? \([^;"]*"[\[{!][^;]*;|json_object_(?:set|get)\w* \([^;]*;')
_OPTION = re.compile(r'(?:add_argument|register_option)\(((?:\s*"-[^"]+",?)+)')
_C_OPTION = re.compile(r'\.name = "([\w-]+)"')
_TEST = re.compile(r"test_expect_\w+ (?:[\w,!]+ )?\\?\s*(['\"])(.+?)\1 ")
_DEFINITION = re.compile(r"(?<=\n\n)(\w[^\n]*)\n((?: {3}[^\n]*\n)(?: {3}[^\n]*\n|\n)*)")


def surface(tree: Path) -> Surface:
    """What a source tree or an installation offers to others."""
    found: Surface = {heading: {} for heading in _HEADINGS}
    for path in sorted(tree.rglob("*")):
        parts = path.relative_to(tree).parts
        if path.is_dir() or "test" in parts:
            continue
        if path.parent.name == "cmd" and path.name.startswith("flux-"):
            found["commands"][path.name.partition(".")[0]] = ""
        if parts[0] == "t":
            if path.suffix == ".t":
                found["tests"].update((f"{path.stem}: {title}", "") for _, title in _TEST.findall(_read(path)))
            elif path.suffix == ".py":
                titles = re.findall(r"def (test_\w+)", _read(path))
                found["tests"].update((f"python/{path.name}: {title}", "") for title in titles)
        elif path.suffix == ".h":
            text = _COMMENT.sub("", _read(path))
            found["C functions"].update((name, " ".join(words.split())) for name, words in _DECLARATION.findall(text))
            constants = _ENUMERATOR.findall(",".join(_ENUM.findall(text))) + _MACRO.findall(text)
            found["constants"].update((name, " ".join(value.split())) for name, value in constants)
        elif path.suffix == ".c":
            text, folder = _read(path), path.parent.name
            topics = _HANDLER.findall(text)
            found["services"].update((name if "." in name else f"{folder}.{name}", "") for name in topics)
            words = re.findall(r'"([a-z][\w.-]+)"', " ".join(_PACKED.findall(text)))
            found["members"].update((f"{folder}/{path.name}: {word}", "") for word in words)
            if folder == "builtin":
                found["commands"].update((f"flux-{name}", "") for name in _BUILTIN.findall(text))
            if "cmd" in path.parts:
                _add_options(found, path, _C_OPTION.findall(text))
        elif path.suffix == ".so" and "modules" in path.parts:
            found["services"].update((name.decode(), "") for name in _TOPIC.findall(path.read_bytes()))
        elif path.suffix == ".py":
            found["C modules"].update((f"_flux.{name}", "") for name in _C_MODULE.findall(_read(path)))
            words = re.findall(r'\.get\("([a-z][\w.-]+)"', _read(path))
            found["members"].update((f"{path.parent.name}/{path.name}: {word}", "") for word in words)
            _add_options(found, path, re.findall(r'"--([^"]+)"', " ".join(_OPTION.findall(_read(path)))))
        elif path.suffix == ".rst":
            found["RFCs"].update(
                (f"{path.stem}: RFC {number}", "") for number in re.findall(r"spec_(\d+)", _read(path))
            )
            if path.stem.startswith("flux-config-"):
                found["configuration"].update((f"{path.stem}: {name}", text) for name, text in _definitions(path))
            elif path.stem == "flux-broker-attributes":
                found["attributes"].update(_definitions(path))
    return found


def _read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace")


def _add_options(found: Surface, path: Path, names: list[str]) -> None:
    found["options"].update((f"{path.stem}: --{name}", "") for name in names)


def _definitions(path: Path) -> Iterator[tuple[str, str]]:
    """The terms that a manual page defines, each with the values in its text, among which is the default."""
    for term, text in _DEFINITION.findall(_read(path)):
        yield term.strip(), ", ".join(dict.fromkeys(re.findall(r"``([^`]+)``", text)))


def differences(old: Surface, new: Surface, *, with_tests: bool = False) -> Iterator[str]:
    """A line for each name that has come, gone or changed, below headings."""
    for heading, names in new.items():
        if heading == "tests" and not with_tests:
            continue
        before = old[heading]
        lines = [f"- {name}" for name in before.keys() - names.keys()]
        lines += [f"+ {name}{_detail(names[name])}" for name in names.keys() - before.keys()]
        for name in names.keys() & before.keys():
            if names[name] != before[name]:
                lines.append(f"~ {name}{_detail(before[name])}  ->{_detail(names[name])}")
        if lines:
            yield f"\n{heading}"
            for line in sorted(lines, key=lambda line: line[2:]):
                yield f"  {line}{'' if heading == 'tests' else _known(line)}"


def _detail(text: str) -> str:
    return f"  ({text})" if text else ""


@functools.cache
def _sources() -> dict[str, str]:
    return {str(path.relative_to(ROOT)): _read(path) for path in sorted((ROOT / "pytest_flux").rglob("*.py"))}


def _known(line: str) -> str:
    """The files of this package that have the name of a line."""
    word = re.split(r"[\s(]", line[2:].rpartition(": ")[2])[0].removeprefix("--")
    files = [
        path for path, text in _sources().items() if re.search(rf"[\"'.]{re.escape(word)}[\"']|def {word}\\b", text)
    ]
    return f"  = {', '.join(files[:3])}" if files and len(word) > 3 else ""


def lacking(place: Path) -> list[str]:
    """The C modules and functions that the package `flux` in a directory uses, and that our replacement lacks."""
    sys.path.insert(0, str(ROOT))
    package = next(path for path in sorted(place.rglob("flux/core/handle.py"))).parents[1]
    source = " ".join(_read(path) for path in package.rglob("*.py"))
    missing, provided = [], set()
    for name in sorted(set(_C_MODULE.findall(source))):
        module = ROOT / f"pytest_flux/embedded/bindings/path/_flux/{name}.py"
        if module.exists():
            provided.update(vars(runpy.run_path(str(module))["lib"]))
        else:
            missing.append(f"module _flux.{name}")
    # Only a wheel has the headers that the modules are built from. Those of a source tree declare more functions.
    headers = list(place.rglob("*_preproc.h")) or list(place.rglob("*.h"))
    declared = {name for path in headers for name, _ in _DECLARATION.findall(_COMMENT.sub("", _read(path)))}
    # Wrappers omit the prefix of a library: ``self.pimpl.first()`` calls idset_first().
    short = set(re.findall(r"(?:pimpl|raw|RAW)\.(\w+)\(", source))
    words = set(re.findall(r"\w+", source))
    called = {name for name in declared if name in words or name.partition("_")[2] in short}
    return [*missing, *sorted(called - provided)]


def open_tree(place: str, scratch: Path) -> Path:
    """The directory of an argument; a revision or a wheel is unpacked first."""
    if place.endswith(".whl"):
        with zipfile.ZipFile(place) as wheel:
            wheel.extractall(scratch / "wheel")
        return scratch / "wheel"
    clone, at, revision = place.rpartition("@")
    if not at:
        return Path(place)
    command = ["git", "-C", clone, "archive", revision, "src", "doc", "etc", "t/*.t", "t/python"]
    target = scratch / revision
    with tarfile.open(fileobj=io.BytesIO(subprocess.run(command, check=True, capture_output=True).stdout)) as archive:
        archive.extractall(target, filter="data")
    return target


def main() -> None:
    """Print the differences."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old")
    parser.add_argument("new")
    parser.add_argument("--bindings", "--wheel")
    parser.add_argument("--tests", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        old, new = (open_tree(place, Path(scratch)) for place in (options.old, options.new))
        print(*differences(surface(old), surface(new), with_tests=options.tests), sep="\n")
        bindings = open_tree(options.bindings, Path(scratch)) if options.bindings else new
        print("\nC code that `import flux` uses and our bindings lack", *lacking(bindings), sep="\n  ")


if __name__ == "__main__":
    main()
