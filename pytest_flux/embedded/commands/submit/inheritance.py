"""The environment and the resource limits that a job inherits from its submitter: ``--env`` and ``--rlimit``."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from fnmatch import fnmatchcase, translate

from pytest_flux.embedded.text_file import read_text
from pytest_flux.protocol.text import find_look_alike, numbered_lines

Environment = dict[str, str]


_NOT_INHERITED = ("-memlock", "-ofile", "-msgqueue", "-nice", "-rtprio", "-rttime", "-sigpending")
_UNLIMITED = ("unlimited", "infinity", "inf")


def filter_environment(rules: Iterable[str], environ: Mapping[str, str]) -> tuple[Environment, Environment, set[str]]:
    """Apply ``--env`` rules. Return the environment, the job shell's templates, and the names with literal values.

    ``-PATTERN`` removes variables, ``^FILE`` reads further rules, ``NAME=VALUE`` sets a variable, with ``$NAME``
    expanded, and ``PATTERN`` alone copies variables from our own environment. Raises ValueError.
    """
    result, templates = dict(environ), {}
    literal: set[str] = set()
    for rule in rules:
        name, equals, value = rule.partition("=")
        if rule.startswith("-"):
            matches = _matcher(rule[1:])
            result = {key: value for key, value in result.items() if not matches(key)}
        elif rule.startswith("^"):
            result, more, names = filter_environment(_read_rules(rule[1:]), result)
            templates.update(more)
            literal.update(names)
        elif not equals:
            matches = _matcher(rule)
            for key in os.environ:
                if matches(key):
                    result.setdefault(key, os.environ[key])
        elif "{{" in value:
            templates[name] = value
        else:
            result[name] = _expand(value, result, rule)
            if result[name] == value:
                literal.add(name)
    return result, templates, literal


def _matcher(pattern: str) -> Callable[[str], object]:
    """Make a function that matches names with a shell pattern, or with a regular expression between slashes."""
    if pattern == "*" or pattern.isidentifier():
        return lambda name: pattern in ("*", name)
    if pattern.startswith("/"):
        pattern = pattern[1:].rstrip("/")
    else:
        pattern = translate(pattern)
    try:
        return re.compile(pattern).match
    except re.error as error:
        raise ValueError(f"invalid pattern '{pattern}': {error}") from None


def _read_rules(path: str) -> list[str]:
    """The rules in a file, without comments and empty lines. ValueError names the line of a malformed rule."""
    try:
        text = read_text(os.path.expanduser(path))
    except OSError as error:
        raise ValueError(f"--env: {error}") from None
    rules = []
    for number, rule in numbered_lines(text):
        if rule.startswith("#"):
            continue
        if mistake := _mistake_in(rule):
            raise ValueError(f"{path}: line {number}: {mistake}")
        rules.append(rule)
    return rules


_QUOTES = "'\"\u2018\u2019\u201a\u201c\u201d\u201e"


def _mistake_in(rule: str) -> str | None:
    """Find a mistake in a rule that flux-core would silently misread. None if there is no mistake."""
    if rule.startswith(("-", "^", "/")):
        return None
    name, _, value = rule.partition("=")
    if any(letter.isspace() or letter in "\"'" for letter in name):
        return f"{name!r} is not a valid variable name: write NAME=VALUE, without export, quotes and spaces"
    if value and value[0] in _QUOTES and value[-1] in _QUOTES:
        return f"{name}: flux-core treats quotes as part of the value: remove them"
    if " # " in value:
        return f"{name}: flux-core reads a trailing comment as part of the value; move it to its own line"
    return find_look_alike(name)


def _expand(value: str, environment: Environment, rule: str) -> str:
    if "$" not in value:
        return value
    from string import Template

    try:
        return Template(value).substitute({**os.environ, **environment})
    except ValueError:
        raise ValueError(f"--env: Unable to substitute {rule}") from None
    except KeyError as error:
        raise ValueError(f"--env: Variable {error} not found in {rule}") from None


def filter_limits(rules: Iterable[str]) -> dict[str, int]:
    """The soft limits of a job, by their lower-case names; -1 is unlimited.

    Without rules, these are our own limits, except those that differ between hosts. ``-PATTERN`` removes limits,
    ``NAME`` adds our limit of that name, and ``NAME=VALUE`` sets one. Raises ValueError.
    """
    # Import the module only here: most commands submit no jobs, and start faster without it.
    from pytest_flux.system.limits import soft_limits

    ours = soft_limits()
    limits = dict(ours)
    for rule in (*_NOT_INHERITED, *(part for each in rules for part in each.split(","))):
        name, equals, value = rule.partition("=")
        if rule.startswith("-"):
            matches = _matcher(rule[1:].lower())
            limits = {key: value for key, value in limits.items() if not matches(key)}
        elif not equals:
            limits.update(_matching_limits(name, ours))
        elif name.lower() not in ours:
            raise ValueError(f'Invalid rlimit "{name}"')
        elif value in _UNLIMITED:
            limits[name.lower()] = -1
        else:
            try:
                limits[name.lower()] = int(value)
            except ValueError:
                raise ValueError(f"Invalid value in {rule}") from None
    return limits


def _matching_limits(name: str, limits: dict[str, int]) -> dict[str, int]:
    found = {key: value for key, value in limits.items() if fnmatchcase(key, name.lower())}
    if not found:
        raise ValueError(f'No corresponding rlimit matching "{name.lower()}"')
    return found
