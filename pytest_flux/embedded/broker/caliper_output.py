"""Give each profiled broker its own output files.

Jobs and other ranks share its Caliper settings, and the last process to exit would overwrite the others' output.
Caliper's C interface cannot read a setting, so we look where it does.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Mapping

_FILE_SETTINGS = ("CALI_RECORDER_FILENAME", "CALI_REPORT_FILENAME")
_SETTING = re.compile(r'(\w+)=\s*((?:\\.|"[^"]*"|[^\s"])*)')
_OUTPUT_OPTION = re.compile(r"output\s*(?:=(.*)|\((.*)\))", re.DOTALL)
_RECIPE = re.compile(r"([\w-]+)\s*(?:\((.*)\))?", re.DOTALL)


def own_file_settings(environ: Mapping[str, str], rank: int) -> Iterator[tuple[str, str]]:
    """Yield the settings that name an output, each with the value for this broker."""
    settings = {**_read_profiles(environ), **environ}
    for name in _FILE_SETTINGS:
        if path := settings.get(name):
            # Only here does "none" always discard the output. A recipe may turn it into "none.cali".
            yield name, path if path == "none" else _own_path(path, rank)


def own_recipes(recipes: str, rank: int) -> str | None:
    """Return a value of ``CALI_CONFIG`` with the file names for this broker, or None if it loads unknown recipes."""
    items = [_own_option(item, rank) for item in _split(recipes)]
    for index, item in enumerate(items):
        if not (match := _RECIPE.fullmatch(item)):
            continue
        name, options = match[1], _split(match[2] or "")
        if name == "load":
            return None
        # An option outside all parentheses applies to every recipe.
        if not any(map(_OUTPUT_OPTION.fullmatch, [*items, *options])):
            options = [*_default_output(name), *options]
        if options:
            items[index] = f"{name}({','.join(_own_option(option, rank) for option in options)})"
    return ",".join(items)


def _default_output(recipe: str) -> list[str]:
    """The option for a recipe that would otherwise use the name in ``caliper.config``, or a fixed one."""
    if recipe == "event-trace":
        return [f"output={recipe}.cali"]
    # These recipes add the suffix of their format.
    return [f"output={recipe}"] if recipe.endswith("-profile") else []


def _own_option(option: str, rank: int) -> str:
    if match := _OUTPUT_OPTION.fullmatch(option):
        path = _unquote("".join(match.groups("")).strip())
        return f"output={_quote(_own_path(path, rank))}"
    return option


def _read_profiles(environ: Mapping[str, str]) -> dict[str, str]:
    """The settings that the configuration files have for the selected profiles."""
    # No other built-in profile names a file.
    profiles = {"mpi-msg-trace": {"CALI_RECORDER_FILENAME": "%mpi.rank%.cali"}}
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


def _own_path(path: str, rank: int) -> str:
    # These may lead to a log file, which opening would truncate.
    if path.startswith(("/dev/std", "/dev/fd/", "/proc/self/fd/")):
        return "stdout" if path == "/dev/stdout" else "stderr"
    is_device = os.path.exists(path) and stat.S_ISCHR(os.stat(path).st_mode)
    if is_device or path in ("", "stdout", "stderr") or "%flux.rank%" in path:
        return path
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
    return [item.strip() for item in items if item.strip()]


def _unquote(word: str) -> str:
    return re.sub(r'\\(.)|"', r"\1", word)


def _quote(word: str) -> str:
    return re.sub(r'[\\\s",=()]', r"\\\g<0>", word)
