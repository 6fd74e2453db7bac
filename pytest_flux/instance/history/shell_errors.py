"""Recognize the messages with which bash, dash, zsh and csh say that they could not run a line.

No trap sees all such errors, so we read what the shell has printed. A file name and a line number prove nothing:
compilers, applications, ``set -x`` and a script's own log lines have them too. So the message must also be one of the
shells' own. Many messages of csh and zsh are ordinary English, and count only if the job is known to run that shell.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from functools import cache
from typing import NamedTuple

_MAX_LINE = 4096

_LABEL = re.compile(r"\n(?=[\0 \d])\0*(?: *\d+: )*")
"""The task ranks that ``--label-io`` puts before each line, and the hole in a file that was truncated."""

_DIRECTORY = r"/(?:[^\s:]| (?![/.]))*/"
"""The directory of an absolute path. It may contain spaces, except where another path seems to begin."""

FILE = rf"(?:\S+|(?=[^\s:]* ){_DIRECTORY}[^\s:/]+)"
"""A pattern for the name of a script or program."""

_SYSTEM_ERROR = (
    "(?i:no such file(?: or directory)?|directory nonexistent|permission denied|read-only file system"
    "|(?:is|not) a directory|exec format error|text file busy|bad file descriptor|file exists"
    "|(?:argument list|file name) too long|too many open files|too many levels of symbolic links"
    "|no space left on device|disk quota exceeded|cannot allocate memory)"
)

_STRICT_BUILTIN = (
    r"(?:\.|\[\[?|\(\(|break|cd|chdir|continue|declare|exec|exit|export|getopts|let|local|mapfile|popd|printf|pushd"
    "|read|readarray|readonly|return|set|setopt|shopt|source|test|trap|typeset|umask|unset)"
)
"""Builtins that print an error only for a line that they cannot run."""

_HARMLESS = re.compile(
    rf"\d: (?:{FILE}: )?(?:warning|alias|bg|command|disown|fg|hash|jobs|kill|type|ulimit|unalias|wait): "
    r"(?!(?:command )?not found$|.*(?:invalid|Illegal) option)"
    r"|(?i:broken pipe|I/O error|interrupted system call)$"
    r"|: (?:declare|typeset): \S+: not found$|: export: \S+: not a function$"
    r"|^rm: No match\.$"
    r"|^\++ "
)
"""Answers to questions, cleanups with nothing left to do, this machine's limits, closed pipes, and ``set -x``.

``export -f module`` fails only because a stand-in is a program.
"""

ENDLESS_HERE_DOCUMENT = re.compile(r": here-document at line \d+ delimited by end-of-file")
"""Bash only warns, and a correct script may also end with such a document."""


def _messages(prefix: str, *messages: str) -> list[tuple[str, str]]:
    return [(prefix, message) for message in messages]


# The first match counts. The group `program` is a command that does not exist. The group `path` may also be the file
# of a redirection or of `source`, because the shell uses the same words for those.
_BASH_AND_DASH = _messages(
    # Dash adds the name of a sourced file, and `eval`.
    rf"(?:.+?: line \d+: |[^:]+: \d+: (?:(?=\S*/){FILE}: |\S+\.sh: )?(?:eval: )?)",
    r"(?:exec: )?(?P<program>[^:]*): (?:command )?not found",
    r"(?:exec: )?(?P<path>[^:]+): No such file or directory",
    rf"cd: .+|.*: {_SYSTEM_ERROR}",
    r".+: (?:command not found|cannot execute.*|cannot overwrite existing file|ambiguous redirect)",
    r".+ \(error token is .*\)|arithmetic expression: .+|Illegal number: .*|.+: substring expression < 0",
    r"(?:.+: )?[Bb]ad substitution.*|.+: (?:bad array subscript|invalid indirect expansion|invalid variable name)",
    r"\S+: (?:unbound variable|parameter (?:null or )?not set(?: or null)?|readonly variable|is read only)",
    r".+: (?:not a valid identifier|cannot assign .+|must use subscript when assigning associative array)",
    r"syntax error(?: near unexpected| near `| in conditional|: unexpected|: invalid).*",
    r"Syntax error: .+|unexpected EOF while .+",
    r"\w+: (?:-\S+: invalid option|Illegal option .+)|shift: (?:can't shift that many|.+ argument required)",
    r"conditional binary operator expected|unexpected (?:argument|token) .+ conditional .+|no match: .+|Cannot fork",
)
# Builtins have too many messages to list. But each is an error, unlike "mesh.in: line 3: read: 40 values".
_OF_BUILTINS = _messages(
    rf"(?:.+?: line \d+: |(?=[^:]*: \d)[^:]*(?:/[^:]+|sh): \d+: ){_STRICT_BUILTIN}: ",
    r".*\b(?i:ambiguous|bad|can't|cannot|empty|error|(?:un)?expected|illegal|invalid|missing|no|not|only|out of range"
    r"|readonly|require[ds]|too many|usage)\b.*",
)
_ZSH = [
    *_messages(
        rf"[^:]+:\d+: |{FILE}: ", r"command not found: (?P<program>.+)", r"bad (?:substitution|math expression: .+)"
    ),
    *_messages(
        r"[^:]+:\d+: ",
        r"no such file or directory: (?P<path>.*)",
        r"\S+: parameter not set|read-only variable: .+|= not found|no matches found: .+",
    ),
    *_messages(rf"[^:]+:{_STRICT_BUILTIN}:\d+: ", rf"(?=[a-z]){_SYSTEM_ERROR}: .*"),
]
_PLAIN_ZSH = [
    *_messages("", rf"[^:]+:{_STRICT_BUILTIN}:\d+: .+", rf"{FILE}: no matches found: .+"),
    *_messages(
        r"[^:]+:\d+: ",
        rf"(?=[a-z]){_SYSTEM_ERROR}: .*|\d+: bad file descriptor|fork failed: .+",
        r"bad assignment|bad pattern: .+|division by zero",
        r"parse error(?: near| in command|: condition).+|unmatched .|closing brace expected|unknown condition: .+",
    ),
]
_CSH = _messages(
    "",
    rf"(?P<program>{FILE}): Command not found\.",
    r"\S+: (?:Undefined variable|Subscript out of range|Event not found|\S*end\w* not found)\.",
    r"(?:@|cd|foreach|if|set|setenv|source|switch|while): (?:Expression Syntax|Syntax Error|Variable name must .+"
    r"|Too (?:few|many) arguments|Badly formed number|Improper then|Empty if|Words not parenthesized|Missing .+)\.",
    r"(?:Illegal variable name|Bad : modifier in .+|Badly placed \(.*|(?:Missing|Unmatched) '?\W'?|Too many [()]'s"
    r"|Invalid null command|Ambiguous (?:in|out)put redirect|Missing name for redirect)\.",
)
_PLAIN_CSH = _messages(
    "",
    rf"{FILE}: {_SYSTEM_ERROR}\.(?: Wrong Architecture\.| Binary file not executable\.)?",
    r"(?:\S+: No match|\S+: Ambiguous|Division by 0)\.",
)
_WITHOUT_LINE_NUMBER = _messages(
    "",
    rf"{FILE}: (?P<program>[^:]+): command not found",
    rf".+: bad interpreter: .+|{FILE}: fork: (?:Resource temporarily unavailable|Cannot allocate memory)",
    rf"(?:\S*/)?(?:ba|da|z)?sh: (?:[^:]+: {_SYSTEM_ERROR}|can't open input file: .+|0: Can't open .+)",
    # This is how `#!/usr/bin/env` reports a missing interpreter.
    r"(?:\S*/)?env: ['\u2018]?(?P<program>.+?)['\u2019]?: No such file or directory",
)
_MESSAGES = [*_BASH_AND_DASH, *_OF_BUILTINS, *_ZSH, *_CSH, *_WITHOUT_LINE_NUMBER]
_PLAIN_MESSAGES = {"csh": _PLAIN_CSH, "zsh": _PLAIN_ZSH}

_ABSOLUTE_PATH = re.compile(
    rf"(?:^|(?::|cd to|create|open) )(/[^\s:]+|{_DIRECTORY}[^\s:/]+)(?=: (?:{_SYSTEM_ERROR}|.*not found)|$)"
)

_PLACE = re.compile(rf"(.+?)(?:: line |: |:({_STRICT_BUILTIN}):|:)(\d+): (?:({_STRICT_BUILTIN}|shift): )?")
_REFUSED_REDIRECTION = re.compile(f"cannot overwrite existing file|{_SYSTEM_ERROR}")
_NEVER_HANDLED = re.compile(
    r"(?i)\bcd:|not found|no such file|directory nonexistent|permission denied|read-only file system"
    r"|error token|missing `?\]"
)
"""A missing or protected file means that the test's site is incomplete, whatever the script does about it."""

_MALFORMED_TEST = re.compile("operator expected|unexpected operator|too many arguments|argument expected")


class ShellError(NamedTuple):
    """A message of a shell, without the directory of the script.

    ``missing`` is the name of a command that does not exist, or the path of a command or file that does not.
    ``absolute_path`` is the file or directory that the message is about, if its path is absolute.
    ``script``, ``number`` and ``builtin`` are the file, line and builtin command that the message names, if any.
    """

    line: str
    missing: str
    absolute_path: str
    script: str = ""
    number: int = 0
    builtin: str = ""

    @property
    def can_be_handled(self) -> bool:
        """Whether a builtin or a redirection has merely failed, which a script may expect."""
        return bool(self.builtin or _REFUSED_REDIRECTION.search(self.line)) and not _NEVER_HANDLED.search(self.line)

    @property
    def is_malformed_test(self) -> bool:
        """Whether ``[`` has got too few or too many words."""
        return bool(_MALFORMED_TEST.search(self.line))

    @property
    def is_read_only(self) -> bool:
        """Whether the shell could not write because the file system is read-only."""
        return "read-only file system" in self.line.lower()


def unlabeled_lines(text: str) -> list[str]:
    """Return the lines of a job's output without their labels."""
    # A message may quote a carriage return, so this is not splitlines().
    lines = _LABEL.sub("\n", f"\n{text}\n").replace("\r\n", "\n").split("\n")
    return [line[-_MAX_LINE:] for line in lines if line]


def without_directory(line: str) -> str:
    """Remove the directory of the script from the start of a message."""
    return re.sub(f"^{_DIRECTORY}", "", line)


def shell_of(command: Sequence[str], script: str | None = None) -> str:
    """Return csh or zsh if a command or the first line of its script names that shell, and otherwise ''."""
    words = " ".join(command) if script is None else script.partition("\n")[0]
    match = re.search(r"\bt?([cz]sh)\b", words)
    return match[1] if match else ""


@cache
def _any_message(shell: str) -> re.Pattern[str]:
    """One pattern for all messages, which tests each prefix only once. It captures nothing, so it can be greedy."""
    by_prefix: dict[str, list[str]] = {}
    for prefix, message in (*_MESSAGES, *_PLAIN_MESSAGES.get(shell, ())):
        by_prefix.setdefault(prefix, []).append(message)
    pattern = "|".join(f"(?:{prefix})(?:{'|'.join(messages)})" for prefix, messages in by_prefix.items())
    return re.compile(re.sub(r"\?P<\w+>", "?:", pattern).replace(".+?", ".+"))


def possible_errors(lines: Iterable[str], shell: str) -> set[str]:
    """Quickly select the lines of a long log for which :func:`parse_shell_error` may find an error."""
    return set(filter(_any_message(shell).fullmatch, lines))


def parse_shell_error(line: str, shell: str) -> ShellError | None:
    """Return the error that a line reports, or None if it is harmless or not a shell's. See :func:`shell_of`."""
    if _HARMLESS.search(line):
        return None
    for prefix, message in (*_MESSAGES, *_PLAIN_MESSAGES.get(shell, ())):
        if match := re.fullmatch(f"(?:{prefix})(?:{message})", line):
            break
    else:
        return None
    groups = match.groupdict("")
    # Without a slash, a command would have been searched in PATH, so the name is that of a file.
    missing = groups["path"] if "/" in groups.get("path", "") else groups.get("program", "")
    # The messages of csh begin with their subject instead of the script.
    shown = line if (prefix, message) in _CSH + _PLAIN_CSH else without_directory(line)
    paths = _ABSOLUTE_PATH.findall(shown)
    error = ShellError(shown.replace("\r", r"\r"), missing, paths[-1] if paths else "")
    if place := _PLACE.match(line):
        return error._replace(script=place[1], number=int(place[3]), builtin=place[2] or place[4] or "")
    return error
