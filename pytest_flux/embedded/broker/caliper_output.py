"""Give each profiled broker its own output files.

Jobs and other ranks share its Caliper settings, and the last process to exit would overwrite the others' output.
Caliper's C interface cannot read a setting, so we look where it does.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping

_FILE_SETTINGS = ("CALI_RECORDER_FILENAME", "CALI_REPORT_FILENAME")
_SETTING = re.compile(r'(\w+)=\s*((?:\\.|"[^"]*"|[^\s"])*)')
_OUTPUT_OPTION = re.compile(r'\boutput\s*=\s*((?:\\.|"[^"]*"|[^\s",()])+)')


def own_file_settings(environ: Mapping[str, str], rank: int) -> Iterator[tuple[str, str]]:
    """Yield the settings that name a shared file, each with the name for this broker."""
    settings = {**_read_profiles(environ), **environ}
    for name in _FILE_SETTINGS:
        path = settings.get(name, "")
        if _is_shared(path):
            yield name, _with_rank(path, rank)


def own_recipes(recipes: str, rank: int) -> str | None:
    """Return a value of ``CALI_CONFIG`` with the file names for this broker, or None if it loads unknown recipes."""

    def rename_output(match: re.Match[str]) -> str:
        path = _unquote(match[1])
        return f"output={_quote(_with_rank(path, rank))}" if _is_shared(path) else match[0]

    items = _split(recipes)
    if any(re.match(r"load\s*\(", item) for item in items):
        return None
    # An option outside all parentheses applies to every recipe.
    if not any(map(_OUTPUT_OPTION.match, items)):
        items = [_with_output(item) for item in items]
    return _OUTPUT_OPTION.sub(rename_output, ",".join(items))


def _with_output(item: str) -> str:
    """Name the output of a recipe that has a fixed name by default, or takes it from ``caliper.config``."""
    match = re.fullmatch(r"([\w-]+-profile|event-trace)\s*(?:\((.*)\))?", item, re.DOTALL)
    if not match or _OUTPUT_OPTION.search(item):
        return item
    recipe, options = match.groups("")
    # The other recipes add the suffix of their format.
    path = f"{recipe}.cali" if recipe == "event-trace" else recipe
    return f"{recipe}(output={path},{options})" if options.strip() else f"{recipe}(output={path})"


def _read_profiles(environ: Mapping[str, str]) -> dict[str, str]:
    """The settings that the configuration files have for the selected profiles."""
    profiles: dict[str, dict[str, str]] = {}
    for path in _split(environ.get("CALI_CONFIG_FILE", "caliper.config")):
        profile = "default"
        for line in _lines_of(_unquote(path)):
            if header := re.match(r"#[^\[]*\[(.+?)\]", line):
                profile = header[1]
            elif setting := _SETTING.match(line):
                profiles.setdefault(profile, {})[setting[1]] = _unquote(setting[2])
    selected = ["default", *_split(environ.get("CALI_CONFIG_PROFILE", ""))]
    return {name: value for profile in selected for name, value in profiles.get(profile, {}).items()}


def _lines_of(path: str) -> list[str]:
    # Reading a pipe would take its content away from Caliper.
    if not os.path.isfile(path) or not os.access(path, os.R_OK):
        return []
    with open(path, "rb") as file:
        return [os.fsdecode(line) for line in file]


def _is_shared(path: str) -> bool:
    # The name of a directory is usable, because some recipes add a suffix.
    is_device = os.path.exists(path) and not os.path.isfile(path) and not os.path.isdir(path)
    return path not in ("", "stdout", "stderr", "none") and not is_device and "%flux.rank%" not in path


def _with_rank(path: str, rank: int) -> str:
    stem, suffix = os.path.splitext(path)
    # The dot in a placeholder such as %mpi.rank% starts no suffix.
    return f"{path}.broker-{rank}" if "%" in suffix else f"{stem}.broker-{rank}{suffix}"


def _split(text: str) -> list[str]:
    """Split at the commas outside quotes and parentheses."""
    items, depth = [""], 0
    for token in re.findall(r'\\.|"[^"]*"|.', text, re.DOTALL):
        depth += (token == "(") - (token == ")")
        if token == "," and not depth:
            items.append("")
        else:
            items[-1] += token
    return [item.strip() for item in items]


def _unquote(word: str) -> str:
    return re.sub(r'\\(.)|"', r"\1", word)


def _quote(word: str) -> str:
    return re.sub(r'[\\\s",=()]', r"\\\g<0>", word)
