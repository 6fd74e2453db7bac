"""Constraints on the nodes that a job may have (RFC 31, "Representation").

``{"properties": ["ssd", "^gpu"]}``, ``{"hostlist": [...]}``, ``{"ranks": [...]}``, combined by ``and``, ``or``,
``not``. If an object has several operators, all of them must match. ``not`` matches if at least one constraint in its
list does not match.

Users write constraints in a shorter form (RFC 35, "Grammar"): ``a,b -c host:n[0-3] (d|e)`` asks for the properties a
and b, not c, one of those hosts, and d or e.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import HostSet, decode_host_ranges
from pytest_flux.protocol.idset import decode_ranges, in_ranges, merge_ranges
from pytest_flux.protocol.limits import (
    MAX_CONSTRAINT_DEPTH,
    MAX_CONSTRAINT_TERMS,
    MAX_CONSTRAINT_VALUES,
    MAX_PARENTHESES,
    Budget,
    check_limit,
)
from pytest_flux.protocol.release import Release

Constraint = dict[str, Any]
Token = tuple[str, str, int]


_UNFIT = frozenset("&'\"`|()")


class Node(NamedTuple):
    """The facts about a node that a constraint can ask for."""

    rank: int
    hostname: str
    properties: Collection[str]


Matcher = Callable[[Node], bool]


def validate_constraint(
    constraint: object, hosts: Collection[str] | None = None, release: Release | None = None
) -> None:
    """Raise ProtocolError, in flux-core's words, if ``constraint`` is malformed.

    ``hosts`` are the names of the instance's hosts. A constraint that names another host is refused, unless ``hosts``
    is None. ``release`` selects the dialect of idsets.
    """
    _Compiler(hosts, release=release).compile(constraint, 0)


def compile_constraint(constraint: object, host_is_property: Callable[[str], bool] | None = None) -> Matcher:
    """A function that returns whether a node fulfils ``constraint``. Raises as :func:`validate_constraint` does.

    The name of a node counts as one of its properties in ``flux R``, but not in flux-core's schedulers. If the
    constraint uses a name in this way, ``host_is_property`` is asked whether it counts. By default it does.
    """
    return _Compiler(None, host_is_property).compile(constraint, 0)


class _Compiler:
    """Compiles one constraint, and counts its terms and values against the limits."""

    def __init__(
        self,
        hosts: Collection[str] | None,
        host_is_property: Callable[[str], bool] | None = None,
        release: Release | None = None,
    ) -> None:
        self._hosts = hosts
        self._release = release
        self._host_is_property = host_is_property or (lambda _: True)
        self._terms = Budget("operators in a constraint", MAX_CONSTRAINT_TERMS)
        self._values = Budget("values in a constraint", MAX_CONSTRAINT_VALUES)

    def compile(self, constraint: object, depth: int) -> Matcher:
        if not isinstance(constraint, dict):
            raise ProtocolError("constraints must be a mapping")
        check_limit("levels of a constraint", depth, MAX_CONSTRAINT_DEPTH)
        parts = [self._operation(operator, values, depth) for operator, values in constraint.items()]
        return parts[0] if len(parts) == 1 else _all(parts)

    def _operation(self, operator: str, values: object, depth: int) -> Matcher:
        if not isinstance(values, list):
            raise ProtocolError(f"argument to constraint {operator[:80]} must be a sequence")
        self._terms.spend()
        if operator in ("and", "or", "not"):
            parts = [self.compile(value, depth + 1) for value in values]
            if operator == "or":
                return _any(parts)
            together = _all(parts)
            return together if operator == "and" else lambda node: not together(node)
        if operator not in ("properties", "hostlist", "ranks"):
            raise ProtocolError(f"unknown constraint operator '{operator[:80]}'")
        for value in values:
            if not isinstance(value, str):
                raise ProtocolError(f"argument to constraint {operator} must be a list of strings")
        self._values.spend(len(values))
        return {"properties": self._properties, "hostlist": self._hostlist, "ranks": self._ranks}[operator](values)

    def _properties(self, names: list[str]) -> Matcher:
        for name in names:
            if _UNFIT & set(name):
                raise ProtocolError(f"invalid character in property '{name[:80]}'")
        wanted = frozenset(name for name in names if not name.startswith("^"))
        unwanted = frozenset(name[1:] for name in names if name.startswith("^"))

        def match(node: Node) -> bool:
            present, host = node.properties, node.hostname
            if (host in wanted or host in unwanted) and host not in present and self._host_is_property(host):
                present = {*present, host}
            return wanted.issubset(present) and unwanted.isdisjoint(present)

        return match

    def _hostlist(self, texts: list[str]) -> Matcher:
        ranges = []
        for text in texts:
            found = decode_host_ranges(text)
            # The text itself has already been counted as one value.
            self._values.spend(max(len(found) - 1, 0))
            ranges += found
        wanted = HostSet(ranges)
        if self._hosts is not None and (unknown := wanted.first_unknown(self._hosts)) is not None:
            raise ProtocolError(f"host constraint contains invalid hosts: host '{unknown[:200]}' not found")
        return lambda node: node.hostname in wanted

    def _ranks(self, texts: list[str]) -> Matcher:
        check_limit("values in a constraint", sum(text.count(",") for text in texts), MAX_CONSTRAINT_VALUES)
        ranges = merge_ranges(found for text in texts for found in decode_ranges(text, self._release))
        self._values.spend(max(len(ranges) - len(texts), 0))
        return lambda node: in_ranges(node.rank, ranges)


def _all(parts: list[Matcher]) -> Matcher:
    return lambda node: all(part(node) for part in parts)


def _any(parts: list[Matcher]) -> Matcher:
    # RFC 31: an empty "or" matches every node.
    return lambda node: not parts or any(part(node) for part in parts)


_OPERATORS = {"host": "hostlist", "hosts": "hostlist", "rank": "ranks"}
_TOKEN = r"""\s*(?: (?P<and>&{1,2}|and\b) | (?P<or>\|{1,2}|or\b) | (?P<not>not\b) | (?P<open>\() | (?P<close>\))
    | (?P<negate>-) | (?P<quoted>(?P<mark>['"])[^'"]*) | (?P<term>[^()|&\s"']+) )"""


def parse_constraint(text: str) -> Constraint:
    """The constraint that an expression stands for. Raises ProtocolError, which names the position."""
    parser = _Parser(text, _tokens(text))
    constraint = parser.expression()
    if parser.kind:
        raise ProtocolError(f"Invalid token '{parser.token[1]}' at position {parser.token[2]}")
    return constraint


def _tokens(text: str) -> list[Token]:
    tokens: list[Token] = []
    scan = re.compile(_TOKEN, re.VERBOSE)
    position, end, pending = 0, len(text.rstrip()), ""
    while position < end:
        match = scan.match(text, position)
        if match is None or match.lastgroup is None:
            raise ProtocolError(f"Illegal character '{text[position]}' at position {position}")
        position = match.end()
        kind = next(name for name, value in match.groupdict().items() if value is not None and name != "mark")
        value, start = match[kind], match.start(kind)
        if kind == "quoted":
            if text[position : position + 1] != match["mark"]:
                raise ProtocolError(f"Unclosed quote '{match['mark']}' at position {start + 1}")
            kind, value, position = "term", value[1:], position + 1
        if kind == "term":
            value, pending = pending + value, ""
            if value.endswith(":"):
                pending = value
                continue
        tokens.append((kind, value, start))
    if pending:
        raise ProtocolError(f"Missing argument to token '{pending}'")
    return tokens


class _Parser:
    """A recursive descent parser. "or" has the lowest precedence, then "and", then "not".

    Two terms without an operator between them also mean "and". As in flux-core, the second term is combined with
    everything before it: ``a|b c`` is ``(a|b) and c``. A job's ``--requires`` options are joined with blanks, so a
    node must fulfil all of them. But a negated term is combined only with the term right before it: ``a|b -c`` is
    ``a|(b and -c)``, and ``not a -b`` is ``not (a and -b)``.
    """

    def __init__(self, text: str, tokens: list[Token]) -> None:
        self._text = text
        self._tokens = tokens
        self._index = 0
        self._opened: list[int] = []

    @property
    def token(self) -> Token:
        return self._tokens[self._index] if self._index < len(self._tokens) else ("", "", len(self._text))

    @property
    def kind(self) -> str:
        return self.token[0]

    def _next(self) -> Token:
        token = self.token
        self._index += 1
        return token

    def expression(self) -> Constraint:
        result = self._negation()
        while self.kind not in ("", "close"):
            if self.kind == "or":
                self._next()
                result = _either(result, self._conjunction())
            else:
                result = self._and(result)
        return result

    def _conjunction(self, links: Collection[str] = ("and", "not", "negate")) -> Constraint:
        result = self._negation()
        while self.kind in links:
            result = self._and(result)
        return result

    def _and(self, first: Constraint) -> Constraint:
        if self.kind == "and":
            self._next()
        return _both(first, self._negation())

    def _negation(self) -> Constraint:
        kind, value, position = self._next()
        if kind == "not":
            return {"not": [self._conjunction(("not", "negate"))]}
        if kind == "negate" and self.kind == "term":
            return {"not": [_term(self._next()[1])]}
        if kind == "open":
            return self._parenthesis(position)
        if kind == "term":
            return _term(value)
        if kind:
            raise ProtocolError(f"Invalid token '{value}' at position {position}")
        if self._opened:
            raise ProtocolError(f"Unclosed parenthesis in position {self._opened[-1]}")
        raise ProtocolError(f"Unexpected end of input in '{self._text}'")

    def _parenthesis(self, position: int) -> Constraint:
        if len(self._opened) >= MAX_PARENTHESES:
            raise ProtocolError(f"more than {MAX_PARENTHESES} parentheses at position {position}")
        self._opened.append(position)
        inner = self.expression()
        if self._next()[0] != "close":
            raise ProtocolError(f"Unclosed parenthesis in position {position}")
        self._opened.pop()
        return inner


def _term(text: str) -> Constraint:
    operator, colon, value = text.partition(":")
    if not colon:
        operator, value = "properties", text
    if match := re.search(r"[^\w.+@-]", operator):
        raise ProtocolError(f"invalid character '{match[0]}' in operator '{operator}:'")
    name = _OPERATORS.get(operator, operator)
    return {name: value.split(",") if name == "properties" else [value]}


def _either(first: Constraint, second: Constraint) -> Constraint:
    return {"or": [*first["or"], second] if "or" in first else [first, second]}


def _both(first: Constraint, second: Constraint) -> Constraint:
    """Combine two constraints with "and". As in flux-core, only two plain lists of properties are merged."""
    if "and" in first:
        return {"and": [*first["and"], second]}
    if "properties" in first and "properties" in second:
        return {"properties": [*first["properties"], *second["properties"]]}
    return {"and": [first, second]}
