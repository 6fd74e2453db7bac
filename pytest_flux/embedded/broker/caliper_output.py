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
# Recipes such as hatchet-region-profile write to a fixed name by default. The others use streams or unique names.
_PROFILE_RECIPE = re.compile(r"(?<![^\s,])([\w-]+-profile)\s*(?:\(([^()]*)\))?(?=\s*(?:,|$))")


def own_file_settings(environ: Mapping[str, str], rank: int) -> Iterator[tuple[str, str]]:
    """Yield the settings that name a shared file, each with the name for this broker."""
    settings = {**_read_profiles(environ), **environ}
    for name in _FILE_SETTINGS:
        path = settings.get(name, "")
        if _is_shared(path):
            yield name, _with_rank(path, rank)


def own_recipes(recipes: str, rank: int) -> str:
    """Return a value of ``CALI_CONFIG`` with the file names for this broker."""

    def name_output(match: re.Match[str]) -> str:
        recipe, options = match.groups("")
        if _OUTPUT_OPTION.search(options):
            return match[0]
        return f"{recipe}(output={recipe},{options})" if options.strip() else f"{recipe}(output={recipe})"

    def rename_output(match: re.Match[str]) -> str:
        path = _unquote(match[1])
        return f"output={_quote(_with_rank(path, rank))}" if _is_shared(path) else match[0]

    # An option outside all parentheses applies to every recipe.
    if not _OUTPUT_OPTION.search(re.sub(r"\(.*?\)", "", recipes)):
        recipes = _PROFILE_RECIPE.sub(name_output, recipes)
    return _OUTPUT_OPTION.sub(rename_output, recipes)


def _read_profiles(environ: Mapping[str, str]) -> dict[str, str]:
    """The settings that the configuration files have for the selected profiles."""
    profiles: dict[str, dict[str, str]] = {}
    for path in _split(environ.get("CALI_CONFIG_FILE", "caliper.config")):
        profile = "default"
        for line in _lines_of(path):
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
    is_stream = path in ("stdout", "stderr", "none") or (os.path.exists(path) and not os.path.isfile(path))
    return bool(path) and not is_stream and "%flux.rank%" not in path


def _with_rank(path: str, rank: int) -> str:
    stem, suffix = os.path.splitext(path)
    # The dot in a placeholder such as %mpi.rank% starts no suffix.
    return f"{path}.broker-{rank}" if "%" in suffix else f"{stem}.broker-{rank}{suffix}"


def _split(text: str) -> list[str]:
    return [_unquote(word.strip()) for word in text.split(",")]


def _unquote(word: str) -> str:
    return re.sub(r'\\(.)|"', r"\1", word)


def _quote(word: str) -> str:
    return re.sub(r'[\\\s",=()]', r"\\\g<0>", word)
