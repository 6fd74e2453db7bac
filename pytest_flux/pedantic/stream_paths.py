"""Guess whether a command opens one of its standard streams by a path such as /dev/stderr.

That works on a pipe, and fails on the sockets that flux-core gives its tasks. A report that is often wrong gets
ignored, so a mere mention of the path does not count, and in doubt nothing is reported. Pedantic mode does not guess:
its tasks get sockets.
"""

from __future__ import annotations

import json
import re

from pytest_flux.pedantic.stdio import STREAM_PATHS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_PATH = "|".join(STREAM_PATHS)
_ARGUMENT = re.compile(rf"(?:-\w|[\w.-]+=)?({_PATH})")
_LITERAL = re.compile(rf"""^[^#\n]*?["']>{{0,2}}({_PATH})["']""", re.MULTILINE)
_TOKEN = re.compile(
    r"""\#[^\n]* | \\\n | (?P<redirection>[0-9&]?[<>]+[&|]?) | (?P<separator>\$\( | \|\| | [\n;&|()`])
    | (?P<word>(?:'[^']*' | "(?:\\.|[^"\\])*" | \\. | \$(?!\() | [^\s'"\\;&|()`<>$])+)""",
    re.VERBOSE | re.DOTALL,
)
_QUOTED = re.compile(r"""'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)""", re.DOTALL)

_SUBSTITUTION = re.compile(r"(?<!\\)\$\(([^()]*)\)")
_DUPLICATED = {"0": 0, "1": 1, "2": 2}
_COMPOUND = frozenset(("{", "}", "while", "until", "for", "done", "if", "fi", "case", "esac"))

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
        system = jobspec["attributes"]["system"]
        options = system.get("shell", {}).get("options", {})
        if options.get("pty") is not None:
            return
        paths = list(opened_by_command([str(word) for word in jobspec["tasks"][0]["command"]]))
        for file in system.get("files", {}).values():
            paths += opened_by_script(str(file.get("data")))
        # A task gets an input file itself, but output files are written by the job shell.
        reads_file = options.get("input", {}).get("stdin", {}).get("type") == "file"
        yield from (path for path in paths if STREAM_PATHS[path] or not reads_file)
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
                if found := _ARGUMENT.fullmatch(argument):
                    yield found[1]
            return
        if found := _ARGUMENT.fullmatch(word):
            yield found[1]


def opened_by_script(script: str) -> Iterator[str]:
    """Yield the paths of standard streams that a script with a ``#!`` line probably opens."""
    programs = {word.rpartition("/")[2] for word in script.partition("\n")[0].split()}
    if script.startswith("#!") and not programs & _AWKS:
        yield from _opened_by_text(script, is_shell=bool(programs & _SHELLS))


def _opened_by_text(text: str, *, is_shell: bool) -> Iterator[str]:
    text = text[:_LONGEST].replace("/proc/$$/", "/proc/self/")
    if not re.search(_PATH, text):
        return
    yield from _opened_by_shell(text) if is_shell else _LITERAL.findall(text)


def _opened_by_shell(text: str) -> list[str]:
    found: list[str] = []
    words: list[str] = []
    # Descriptors that are pipes or files, which can be opened: in the current command, and since an `exec`.
    replaced: set[int] = set()
    lasting: set[int] = set()
    # We do not track where a compound command begins, so its redirections count for the whole text.
    in_doubt: set[int] = set()
    # The operators of the open parentheses and substitutions, each with the descriptors that are replaced inside it.
    enclosing: list[tuple[str, set[int]]] = []
    redirection = separator = ""
    for token in _TOKEN.finditer(text + "\n"):
        if token.lastgroup == "redirection":
            # The second operator in `2> >(tee log)` belongs to the target.
            redirection = redirection or token[0]
        elif token.lastgroup == "word" and redirection:
            target = _unquote(token[0])
            source = _DUPLICATED.get(target) if redirection.endswith("&") else STREAM_PATHS.get(target)
            if source is None or source in replaced:
                replaced |= _redirected_by(redirection)
            elif target in STREAM_PATHS:
                found.append(target)
            redirection = ""
        elif token.lastgroup == "word":
            words.append(_unquote(token[0]))
            # The standard output of a substitution is a pipe.
            found += (path for path in _opened_by_substitutions(token[0]) if STREAM_PATHS[path] not in {1, *replaced})
        elif token[0] == "\n" and separator == "|" and not words:
            # The pipeline continues in the next line.
            continue
        elif token.lastgroup == "separator":
            _update_nesting(enclosing, redirection, token[0])
            if redirection:
                replaced |= _redirected_by(redirection)
            elif token[0] == "|":
                replaced.add(1)
            if words == ["exec"]:
                lasting = replaced
            elif (words[0] in _COMPOUND) if words else (separator == ")" or token[0] == "("):
                in_doubt |= replaced - lasting
            found += (path for path in opened_by_command(words) if STREAM_PATHS[path] not in replaced)
            words, redirection, separator = [], "", token[0]
            replaced = lasting | _innermost(enclosing)[1]
            if separator == "|":
                replaced.add(0)
    return [path for path in found if STREAM_PATHS[path] not in in_doubt]


def _innermost(enclosing: list[tuple[str, set[int]]]) -> tuple[str, set[int]]:
    return enclosing[-1] if enclosing else ("", set())


def _update_nesting(enclosing: list[tuple[str, set[int]]], redirection: str, separator: str) -> None:
    """Enter or leave a subshell. In a substitution, one of its standard streams is a pipe."""
    operator, replaced = _innermost(enclosing)
    if (operator, separator) in (("`", "`"), ("$(", ")"), ("(", ")")):
        enclosing.pop()
    elif separator in ("$(", "`"):
        enclosing.append((separator, replaced | {1}))
    elif separator == "(":
        enclosing.append((separator, replaced | {"<": {1}, ">": {0}}.get(redirection[-1:], set())))


def _opened_by_substitutions(word: str) -> Iterator[str]:
    """The paths that ``"$(...)"`` opens. Without the quotes, it would not be part of a word."""
    for _, double_quoted, _ in _QUOTED.findall(word):
        for command in _SUBSTITUTION.findall(double_quoted):
            yield from _opened_by_shell(command)


def _redirected_by(operator: str) -> set[int]:
    if operator[0] == "&":
        return {1, 2}
    if operator[0].isdigit():
        return {int(operator[0])}
    return {0 if operator[0] == "<" else 1}


def _unquote(word: str) -> str:
    def content(quoted: re.Match[str]) -> str:
        single, double, escaped = quoted.groups("")
        return single + re.sub(r'\\(["\\$`])', r"\1", double) + escaped

    return _QUOTED.sub(content, word)
