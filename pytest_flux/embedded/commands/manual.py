"""Generate manual pages in the language of man(7) from the tables of options, and build the tree of all commands."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pytest_flux.embedded.commands import OPTIONS, TABLE, Entry
from pytest_flux.embedded.commands.command import Command
from pytest_flux.launcher import flux_start
from pytest_flux.protocol.options import Option, with_help
from pytest_flux.protocol.release import FOLLOWED

# Manual pages and shell completion are generated from a tree of all commands.


class Topic(NamedTuple):
    """A command, with the data for its documentation: ``name`` is what the user types (``flux kvs get``)."""

    name: str
    usage: str
    summary: str
    options: tuple[Option, ...]
    subtopics: tuple[Topic, ...] = ()

    def walk(self) -> Iterator[Topic]:
        """Yield this command, then all its subcommands."""
        yield self
        for subtopic in self.subtopics:
            yield from subtopic.walk()


def flux_start_topic(
    name: str = "flux-start", summary: str = "start a Flux instance, or one of its brokers"
) -> Topic:
    """Return the documentation data of `flux-start`, or of `flux start`, which is the same program."""
    return Topic(name, "[OPTIONS] command ...", summary, with_help(flux_start.OPTIONS))


def flux_topic() -> Topic:
    """Return the documentation data of `flux` and all its subcommands."""
    return Topic(
        "flux",
        "[OPTIONS] COMMAND ARGS",
        "run jobs and manage a Flux instance",
        with_help(OPTIONS),
        tuple(topic_of(entry) for entry in TABLE),
    )


def topic_of(entry: Entry) -> Topic:
    """Return the documentation data of one `flux` command and its subcommands."""
    name = f"flux {entry.name}"
    if entry.name == "start":
        return flux_start_topic(name, entry.summary)
    if entry.name == "job":
        # `flux job` has its own table of subcommands, as in flux-core.
        from pytest_flux.embedded.commands.jobs.job import TABLE as OF_JOB

        loaded = tuple(_topic(f"{name} {sub.name}", sub.load(), sub.summary) for sub in OF_JOB)
        return Topic(name, "COMMAND ARGS", entry.summary, with_help(()), loaded)
    return _topic(name, entry.load(), entry.summary)


def _topic(name: str, command: Command, summary: str) -> Topic:
    subtopics = tuple(_topic(f"{name} {sub.name}", sub, sub.summary) for sub in command.subcommands)
    usage = "COMMAND ARGS" if subtopics else command.usage
    options = () if command.takes_all else with_help(command.options)
    return Topic(name, usage, command.summary or summary, options, subtopics)


def values_of(option: Option) -> tuple[str, ...]:
    """Return the fixed values of an option's argument: ``auto`` and ``system`` if it is ``auto|system|PATH``."""
    parts = re.sub(r"[\[\]{}]", "", option.argument).split("|")
    return tuple(part for part in parts if re.fullmatch(r"[a-z][a-z-]*", part)) if len(parts) > 1 else ()


def takes_file(option: Option) -> bool:
    """Whether the argument of an option is the path of a file."""
    return bool(re.search(r"\b(PATH|FILE|FILENAME|TARGET|SCRIPT)\b", option.argument))


def takes_directory(option: Option) -> bool:
    """Whether the argument of an option is the path of a directory."""
    return bool(re.search(r"\bDIR\b", option.argument))


def runs_program(topic: Topic) -> bool:
    """Whether the command's first argument is the name of a program."""
    return not topic.subtopics and bool(re.search(r"\bcommand\b|\bCOMMAND\b", topic.usage))


ONLY_ERRORS = ("flux filemap", "flux keygen")
"""These commands only print an error, so they have no manual page."""

_ABOUT_FLUX = f"""\
This is the flux command on PATH in an embedded instance. It implements commands and options of flux-core
{FOLLOWED} in pure Python, and also works with real brokers. FLUX_URI, which flux-start(1) sets, selects the
instance."""
_ABOUT_START = """\
With --test-size=N, flux-start starts a local instance of N brokers, runs the command (by default, a shell) in it, and
shuts it down. Without --test-size, it runs as one broker of an instance launched by Slurm, Hydra or Flux. If Flux is
not installed, it uses an embedded broker written in Python.

The exit code is the command's, or 128+n if the instance was terminated by signal n. SIGTERM, SIGINT and SIGHUP shut
the instance down cleanly; a second signal kills it. Nothing is left behind, even after SIGKILL."""


def pages() -> Iterator[tuple[str, str]]:
    """Yield the file name and the text of each manual page. The prefix keeps them apart from flux-core's pages."""
    flux = flux_topic()
    flux = flux._replace(subtopics=tuple(each for each in flux.subtopics if each.name not in ONLY_ERRORS))
    yield "pytest-flux-commands.1", _flux_page(flux)
    yield "pytest-flux-start.1", command_page(flux_start_topic())
    for topic in flux.subtopics:
        if topic.name != "flux start":
            yield f"pytest-{topic.name.replace(' ', '-')}.1", command_page(topic)


def command_page(topic: Topic) -> str:
    """Return the manual page of a command and its subcommands."""
    name = topic.name.replace(" ", "-")
    about = _ABOUT_START if name == "flux-start" else _sentence(topic.summary)
    parts = [
        *head(name, 1, topic.summary[:1].lower() + topic.summary[1:]),
        *_synopsis([topic] if not topic.subtopics else _leaves(topic)),
        ".SH DESCRIPTION",
        *paragraphs(about),
        *_options(topic.options, ".SH"),
    ]
    for leaf in _leaves(topic):
        parts += [f".SH {quoted(leaf.name)}", *paragraphs(_sentence(leaf.summary)), *_options(leaf.options, ".SS")]
    return finish([*parts, *see_also("pytest-flux-commands(1)", "pytest-flux-start(1)", "pytest-flux(7)")])


def _flux_page(flux: Topic) -> str:
    parts = [*head("flux", 1, flux.summary), *_synopsis([flux]), ".SH DESCRIPTION", *paragraphs(_ABOUT_FLUX)]
    parts += [*_options(flux.options, ".SH"), ".SH COMMANDS"]
    for topic in flux.subtopics:
        parts += entry(f"\\fB{escaped('pytest-' + topic.name.replace(' ', '-'))}\\fR(1)", _sentence(topic.summary))
    return finish([*parts, *see_also("pytest-flux-start(1)", "pytest-flux(7)")])


def _leaves(topic: Topic) -> list[Topic]:
    return [each for each in topic.walk() if each is not topic and not each.subtopics]


def _synopsis(topics: Sequence[Topic]) -> Iterator[str]:
    yield ".SH SYNOPSIS"
    for number, topic in enumerate(topics):
        if number:
            yield ".br"
        yield f"\\fB{escaped(topic.name)}\\fR {escaped(topic.usage)}".rstrip()


def _options(options: Iterable[Option], heading: str) -> Iterator[str]:
    shown = [option for option in sorted(options, key=lambda option: option.group) if not option.hidden]
    if not shown:
        return
    yield f"{heading} OPTIONS"
    for option in shown:
        if not option.name:
            yield f".SS {quoted(option.usage.strip().rstrip(':'))}"
            continue
        forms = [f"\\fB\\-{escaped(option.key)}\\fR"] if option.key else []
        forms.append(f"\\fB\\-\\-{escaped(option.name)}\\fR")
        if option.argument:
            forms[-1] += f"={escaped(option.argument)}"
        yield from entry(", ".join(forms), _sentence(option.usage))


def _sentence(text: str) -> str:
    text = text.strip()
    text = text[:1].upper() + text[1:]
    return text if not text or text.endswith((".", "!", "?", ")")) else f"{text}."


# -- helpers for the language of man(7)


def head(name: str, section: int, summary: str) -> list[str]:
    """Return the title line and the section NAME of a manual page."""
    from pytest_flux._version import __version__

    title = f'.TH {quoted(name.upper())} {section} "" "pytest-flux {__version__}" "pytest-flux"'
    return [title, ".SH NAME", f"{escaped(name)} \\- {escaped(summary.rstrip('.'))}"]


def see_also(*names: str) -> list[str]:
    """Return the section SEE ALSO, which is the last one of a manual page."""
    return [".SH SEE ALSO", escaped(", ".join(names))]


def paragraphs(text: str) -> Iterator[str]:
    """Convert a text to lines of a manual page. Empty lines in the text separate paragraphs."""
    for paragraph in text.split("\n\n"):
        yield ".PP"
        yield from map(escaped, paragraph.splitlines())


def entry(term: str, text: str) -> list[str]:
    """Return the lines for a term and its explanation. The caller must escape the term."""
    return [".TP", term, *map(escaped, text.splitlines() or [""])]


def quoted(text: str) -> str:
    """Escape and quote a text, as the argument of a man(7) macro."""
    return '"' + escaped(text).replace('"', "\\(dq") + '"'


def escaped(text: str) -> str:
    """Escape a text, so that man(7) does not interpret any part of it."""
    text = (
        text.replace("\\", "\\e")
        .replace("-", "\\-")
        .replace("'", "\\(aq")
        .replace("`", "\\(ga")
        .replace("^", "\\(ha")
    )
    return f"\\&{text}" if text.startswith(".") else text


def finish(lines: Iterable[str]) -> str:
    """Join the lines of a manual page."""
    return "\n".join(lines) + "\n"
