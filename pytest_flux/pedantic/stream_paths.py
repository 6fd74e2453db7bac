"""Guess whether a command opens one of its standard streams by a path such as /dev/stderr.

That works on a pipe, and fails on the sockets that flux-core gives its tasks. A report that is often wrong gets
ignored, so a mere mention of the path does not count, and in doubt nothing is reported. Pedantic mode does not guess:
its tasks get sockets.
"""

from __future__ import annotations

import json
import re

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_DESCRIPTORS = {
    **{f"/dev/std{name}": number for number, name in enumerate(("in", "out", "err"))},
    **{f"{directory}/{number}": number for directory in ("/dev/fd", "/proc/self/fd") for number in range(3)},
}
_PATH = "|".join(_DESCRIPTORS)
_ARGUMENT = re.compile(rf"(?:-\w|[\w.-]+=)?({_PATH})")
_LITERAL = re.compile(rf"""^[^#\n]*?["']>{{0,2}}({_PATH})["']""", re.MULTILINE)
_TOKEN = re.compile(
    r"""\#[^\n]* | \\\n | (?P<redirection>[0-9&]?[<>]+[&|]?) | (?P<separator>\$\( | \|\| | [\n;&|()`])
    | (?P<word>(?:'[^']*' | "(?:\\.|[^"\\])*" | \\. | \$(?!\() | [^\s'"\\;&|()`<>$])+)""",
    re.VERBOSE | re.DOTALL,
)
_QUOTED = re.compile(r"""'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)""", re.DOTALL)

_SHELLS = frozenset(("sh", "bash", "dash", "ksh", "zsh"))
_AWKS = frozenset(("awk", "gawk", "mawk", "nawk"))
"""awk uses the descriptor for these names, without opening them."""
_NOT_OPENING = frozenset(("echo", "printf", "test", "[", "[[", ":", "true", "ls", "stat", "readlink", *_AWKS))
_INTERPRETERS = ("python", "perl", "ruby", "lua")

_LONGEST = 1 << 16
"""Only this many characters of a script are examined, because the broker is blocked meanwhile."""


def opened_by_job(encoded: bytes) -> Iterator[str]:
    """Yield the paths of standard streams that the command or the scripts in a jobspec probably open."""
    jobspec = json.loads(encoded.decode("utf-8", "surrogatepass"))
    try:
        yield from opened_by_command([str(word) for word in jobspec["tasks"][0]["command"]])
        for file in jobspec["attributes"]["system"].get("files", {}).values():
            yield from opened_by_script(str(file.get("data")))
    except (LookupError, TypeError, AttributeError):
        # The jobspec was not validated. The job shell will reject it.
        return


def opened_by_command(command: Sequence[str]) -> Iterator[str]:
    """Yield the paths of standard streams that a command line probably opens."""
    # Any word may be the program, because wrappers such as `env` and `timeout` come first.
    for position, word in enumerate(command):
        program = word.rpartition("/")[2]
        if program in _NOT_OPENING:
            return
        if program in _SHELLS or program.startswith(_INTERPRETERS):
            for argument in command[position + 1 :]:
                yield from _opened_by_text(argument, is_shell=program in _SHELLS)
                yield from _ARGUMENT.findall(argument) if _ARGUMENT.fullmatch(argument) else ()
            return
        if found := _ARGUMENT.fullmatch(word):
            yield found[1]


def opened_by_script(script: str) -> Iterator[str]:
    """Yield the paths of standard streams that a script with a ``#!`` line probably opens."""
    programs = {word.rpartition("/")[2] for word in script.partition("\n")[0].split()}
    if script.startswith("#!") and not programs & _AWKS:
        yield from _opened_by_text(script, is_shell=bool(programs & _SHELLS))


def _opened_by_text(text: str, *, is_shell: bool) -> Iterator[str]:
    text = text[:_LONGEST]
    if not re.search(_PATH, text):
        return
    if not is_shell:
        yield from _LITERAL.findall(text)
        return
    words: list[str] = []
    # The descriptors of the current command that are pipes or files, which can be opened.
    replaced: set[int] = set()
    redirection = ""
    for token in _TOKEN.finditer(text + "\n"):
        if token.lastgroup == "redirection":
            redirection = token[0]
        elif token.lastgroup == "word" and redirection:
            target = _unquote(token[0])
            if target in _DESCRIPTORS and _DESCRIPTORS[target] not in replaced:
                yield target
            elif not redirection.endswith("&"):
                replaced |= _redirected_by(redirection)
            redirection = ""
        elif token.lastgroup == "word":
            words.append(_unquote(token[0]))
        elif token.lastgroup == "separator":
            replaced |= {1} if token[0] == "|" else set()
            yield from (path for path in opened_by_command(words) if _DESCRIPTORS[path] not in replaced)
            words, replaced = [], {"|": {0}, "$(": {1}}.get(token[0], set())


def _redirected_by(operator: str) -> set[int]:
    if operator[0] == "&":
        return {1, 2}
    return {int(operator[0])} if operator[0].isdigit() else {0 if operator[0] == "<" else 1}


def _unquote(word: str) -> str:
    def content(quoted: re.Match[str]) -> str:
        single, double, escaped = quoted.groups("")
        return single + re.sub(r'\\(["\\$`])', r"\1", double) + escaped

    return _QUOTED.sub(content, word)
