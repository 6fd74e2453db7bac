"""Split the arguments of find(1), as far as we need to understand them."""

from __future__ import annotations

import re
from collections import deque

AGE_TEST = "-([acm])(min|time)"
DATE_TEST = "-newer[acm]t"
ACTION = "-(f?print[0f]?|f?ls|delete|(exec|ok)(dir)?)"

_COMMAND = "-(exec|ok)(dir)?"
_WITH_VALUE = (
    "-([acm](min|time)|[ac]?newer|newer[aBcm][aBcmt]|i?(l?name|path|regex|wholename)|[gu]id|group|user|inum|links|perm"
    "|size|used|x?type|fstype|samefile|context|(min|max)depth|regextype|files0-from|printf|fprint0?|fls)"
)


class Search:
    """A command line of find. Raises LookupError if a value is missing."""

    def __init__(self, arguments: list[str]) -> None:
        self.options: list[list[str]] = []
        """The options in front of the starting points, such as ``-L``, each with its value."""
        self.roots: list[str] = []
        self.terms: list[list[str]] = []
        """The tests, actions, options and operators of the expression, each with its values."""
        rest = deque(arguments)
        while rest and re.fullmatch(r"-[HLPD-]|-O\d+", rest[0]):
            self.options.append(option := [rest.popleft()])
            if option == ["-D"]:
                option.append(rest.popleft())
        while rest and not re.match(r"-.|[(!]$", rest[0]):
            self.roots.append(rest.popleft())
        while rest:
            self.terms.append(_pop_term(rest))

    def has(self, pattern: str) -> bool:
        """Whether the name of any term matches."""
        return any(re.fullmatch(pattern, term[0]) for term in self.terms)

    def with_terms(self, terms: list[list[str]]) -> list[str]:
        """The arguments of the same search with another expression."""
        return [word for words in (*self.options, self.roots, *terms) for word in words]


def _pop_term(rest: deque[str]) -> list[str]:
    term = [rest.popleft()]
    if re.fullmatch(_COMMAND, term[0]):
        while term[-1] != ";" and term[-2:] != ["{}", "+"]:
            term.append(rest.popleft())
    elif term == ["-fprintf"]:
        term += [rest.popleft(), rest.popleft()]
    elif re.fullmatch(_WITH_VALUE, term[0]):
        term.append(rest.popleft())
    return term
