"""The outline of a Bourne shell script: its commands, how they are nested, and which exit statuses it tests.

A shell prints the same message whether or not the script handles the error, and only bash can be watched. So the
outline interprets the evidence about a line. It is never evidence of a failure by itself.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain

from pytest_flux.instance.history.scripts.tokens import Token, tokenize, without_redirections

_BLOCKS = {"(": ")", "{": "}", "if": "fi", "case": "esac"} | dict.fromkeys(
    ("for", "select", "while", "until"), "done"
)
_PIPES = ("|", "|&")
_STATUS = re.compile(r"\$\{?(?:\?|PIPESTATUS)")
_SUBSTITUTION = re.compile(r"(?:\$\(|`)(?= ?([^ )`]+)[ )`])")
_TIME = ("time", "-p", "--")
"""The keyword and its options, which precede a pipeline. No command has the name of such an option."""
_TESTS = ("[", "[[", "test")


@dataclass(eq=False)
class Command:
    """A simple command, or a block. The ``words`` of a block are its redirections."""

    first: int
    last: int
    parent: Command | None
    previous: Command | None
    is_condition: bool
    # The keyword that opens a block, and the name of the function whose body it is.
    keyword: str = ""
    function: str = ""
    words: list[str] = field(default_factory=list)
    # The operator after the command, and the next command of the same list.
    operator: str = ""
    following: Command | None = None

    @cached_property
    def name(self) -> str:
        """The first word that is not an assignment or redirection."""
        words = without_redirections(self.words)
        return next((word for word in words if not re.match(r"\w+(?:\[.*\])?\+?=", word)), "")

    @cached_property
    def text(self) -> str:
        """The words, on one line."""
        return " ".join(" ".join(self.words).split())

    @property
    def is_forked(self) -> bool:
        """Whether the command runs in a subshell of its own."""
        is_piped = self.previous is not None and self.previous.operator in _PIPES
        return is_piped or self.operator in (*_PIPES, "&") or self.keyword == "("

    @property
    def is_scope(self) -> bool:
        """Whether this is a function or a block in a subshell, which inherit an ERR trap only under ``set -E``."""
        return bool(self.function or (self.keyword and self.is_forked))

    @property
    def enclosing_function(self) -> str:
        """The name of the function around the command; empty if there is none."""
        return next((each.function for each in self.lineage() if each.function), "")

    def lineage(self) -> Iterator[Command]:
        """Yield the command and the blocks around it, from the inside."""
        command: Command | None = self
        while command is not None:
            yield command
            command = command.parent

    def pipeline(self) -> tuple[Command, ...]:
        """The commands that are joined to this one by pipes, including itself."""
        first = self
        while first.previous is not None and first.previous.operator in _PIPES:
            first = first.previous
        commands = [first]
        while commands[-1].operator in _PIPES and commands[-1].following is not None:
            commands.append(commands[-1].following)
        return tuple(commands)

    def end_of_chain(self) -> Command:
        """The last command that is joined to this one by pipes and ``&&``."""
        command = self
        while command.operator in (*_PIPES, "&&") and command.following is not None:
            command = command.following
        return command


class Outline:
    """The ``commands`` of a script, in the order of its text.

    ``reads_status_elsewhere`` does the job of :meth:`reads_status` for the functions of other files.
    """

    def __init__(self, text: str, reads_status_elsewhere: Callable[[str], bool] = lambda _: False) -> None:
        self._reads_status_elsewhere = reads_status_elsewhere
        self.lines = text.split("\n")
        self.commands = _Parser(text).parse()
        self.functions = {each.function: each for each in self.commands if each.function}
        # A generated script can have a failure on each of thousands of lines, so no question may search all commands.
        self._position = {each: index for index, each in enumerate(self.commands)}
        self._by_line: dict[int, list[Command]] = {}
        self._by_name: dict[str, list[Command]] = {}
        for each in self.commands:
            self._by_name.setdefault(each.name, []).append(each)
            for line in {each.first, each.last} if each.keyword else range(each.first, each.last + 1):
                self._by_line.setdefault(line, []).append(each)

    def at(self, line: int) -> list[Command]:
        """The commands on a line. Shells number a command by any of its lines, and a block by its first or last."""
        return self._by_line.get(line, [])

    def named(self, name: str) -> list[Command]:
        """The commands that run a program, builtin or function of this name."""
        return self._by_name.get(name, [])

    def named_before(self, name: str, command: Command) -> list[Command]:
        """Those of :meth:`named` that precede a command in the text."""
        named = self.named(name)
        return named[: bisect_left(named, self._position[command], key=self._position.__getitem__)]

    def inside(self, block: Command) -> list[Command]:
        """A block and the commands in it, at any depth."""
        lines = range(block.first, block.last + 1)
        return [each for each in dict.fromkeys(chain.from_iterable(map(self.at, lines))) if block in each.lineage()]

    def is_handled(self, command: Command) -> bool:
        """Whether the script tests the status of a command, or of the block or function that it ends."""
        return self._is_tested(command, set(), must_be_last=True)

    def is_in_test(self, command: Command) -> bool:
        """Like :meth:`is_handled`, but for any command of such a block or function. ERR traps skip all of them."""
        return self._is_tested(command, set(), must_be_last=False)

    def _is_tested(self, command: Command, functions: set[str], *, must_be_last: bool) -> bool:
        if self.is_status_read(command) or (command.name in _TESTS and command.operator == "&&"):
            return True
        for each in command.lineage():
            if each.is_condition or each.end_of_chain().operator == "||":
                return True
            if each.function:
                if each.function in functions:
                    return True
                functions.add(each.function)
                calls = self._calls(each)
                return bool(calls) and all(
                    self._is_tested(call, functions, must_be_last=must_be_last) for call in calls
                )
            if must_be_last and each.end_of_chain().following is not None:
                break
        return False

    def is_status_read(self, command: Command) -> bool:
        """Whether the next command uses ``$?`` for more than a message."""
        for each in command.lineage():
            if each.function:
                calls = self._calls(each)
                return bool(calls) and all(map(self._next_reads_status, calls))
            if each.end_of_chain().following is not None:
                return self._next_reads_status(each)
            if each.parent and each.parent.keyword in ("while", "until") and self._starts_with_status(each.parent):
                return True
        return False

    def _next_reads_status(self, command: Command) -> bool:
        if (reader := command.end_of_chain().following) is None:
            return False
        if self._has_status(reader):
            return True
        if reader.name in self.functions:
            return self.reads_status(reader.name)
        return self._reads_status_elsewhere(reader.name)

    def reads_status(self, function: str) -> bool:
        """Whether the script defines a function whose first command uses ``$?`` for more than a message."""
        return function in self.functions and self._starts_with_status(self.functions[function])

    def _starts_with_status(self, block: Command) -> bool:
        start = self._position[block] + 1
        return any(each.parent is block and self._has_status(each) for each in self.commands[start : start + 1])

    def _has_status(self, reader: Command) -> bool:
        text = self.lines[reader.first - 1] if reader.keyword else reader.text
        return reader.name not in ("echo", "printf") and bool(_STATUS.search(text))

    def _calls(self, body: Command) -> list[Command]:
        return [*self.named(body.function), *self._substitutions.get(body.function, ())]

    @cached_property
    def _substitutions(self) -> dict[str, list[Command]]:
        """For each name, the commands with a command substitution that starts with it."""
        found: dict[str, list[Command]] = {}
        for command in self.commands:
            for name in _SUBSTITUTION.findall(command.text):
                found.setdefault(name, []).append(command)
        return found

    def may_be_forked(self, command: Command) -> bool:
        """Whether a block around a command runs in a subshell, or a call of its function does."""
        reached = list(command.lineage())[1:]
        for each in reached:
            calls = self._calls(each) if each.function else []
            reached += {block for call in calls for block in call.lineage()}.difference(reached)
        return any(each.is_forked for each in reached)

    def has_option(self, letter: str, name: str, line: int) -> bool:
        """Whether the script sets an option unconditionally before a line, and never unsets it."""
        option = rf"(?:[a-zA-Z]*{letter}|[a-zA-Z]*o {name})"
        settings = self.named("set")
        if any(re.search(rf" \+{option}", each.text) for each in settings):
            return False
        texts = [
            each.text
            for each in settings
            if each.first <= line
            and not each.parent
            and not (each.previous and each.previous.operator in ("&&", "||"))
        ]
        texts += self.lines[:1] if self.lines[0].startswith("#!") else []
        return any(re.search(f" -{option}", text) for text in texts)


class _Parser:
    def __init__(self, text: str) -> None:
        self._tokens = tokenize(text)
        self._commands: list[Command] = []
        self._block: Command | None = None
        # The latest command of the current list. It takes more words until it has an operator.
        self._latest: Command | None = None
        self._is_condition = False
        # The value of `_is_condition` outside each open block.
        self._conditions: list[bool] = []
        self._is_negated = False
        self._function = ""

    def parse(self) -> list[Command]:
        for token in self._tokens:
            latest = self._latest if self._latest is not None and not self._latest.operator else None
            if token.is_operator:
                self._read_operator(token, latest)
            elif latest is not None and (not latest.keyword or latest.words or re.match(r"[\d&]*[<>]", token.text)):
                latest.words.append(token.text)
                latest.last = token.last
            else:
                self._read_first_word(token)
        return self._commands

    def _read_operator(self, token: Token, latest: Command | None) -> None:
        if token.text in ("(", ")"):
            self._read_first_word(token)
        elif token.text.startswith("("):
            if latest is not None:
                # The word before `()` was the name of a function.
                self._function, self._latest = self._commands.pop().name, latest.previous
        elif token.text in (";;", ";&", ";;&"):
            self._skip_pattern()
        elif latest is not None:
            latest.operator = token.text

    def _read_first_word(self, token: Token) -> None:
        word = token.text
        if word in _BLOCKS:
            self._open(token)
        elif word in _BLOCKS.values():
            self._close(token)
        elif word in ("then", "else", "elif", "do"):
            self._latest, self._is_condition = None, word == "elif"
        elif word == "function":
            self._function = next(self._tokens, token).text
        elif word == "!":
            self._is_negated = True
        elif word not in _TIME:
            tokens = [token, *(self._through("]]") if word == "[[" else ())]
            command = self._add(token)
            command.words, command.last = [each.text for each in tokens], tokens[-1].last

    def _add(self, token: Token) -> Command:
        command = Command(token.first, token.last, self._block, self._latest, self._is_condition or self._is_negated)
        if self._latest is not None:
            self._latest.following = command
        self._latest, self._is_negated = command, False
        self._commands.append(command)
        return command

    def _open(self, token: Token) -> None:
        self._block = block = self._add(token)
        block.keyword, block.function, self._function = token.text, self._function, ""
        self._conditions.append(self._is_condition)
        self._latest, self._is_condition = None, token.text in ("if", "while", "until")
        if token.text in ("for", "select"):
            self._through("do")
        elif token.text == "case":
            self._skip_pattern()

    def _close(self, token: Token) -> None:
        if (block := self._block) is not None:
            block.last = token.last
            self._block, self._latest, self._is_condition = block.parent, block, self._conditions.pop()

    def _skip_pattern(self) -> None:
        self._latest = None
        tokens = self._through(")", "esac")
        if tokens and tokens[-1].text == "esac":
            self._close(tokens[-1])

    def _through(self, *ends: str) -> list[Token]:
        tokens = []
        for token in self._tokens:
            tokens.append(token)
            if token.text in ends:
                break
        return tokens
