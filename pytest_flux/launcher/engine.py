"""Find the broker to run: the one of an installed Flux, or the embedded broker of this package."""

from __future__ import annotations

import errno
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.environment.child_environment import is_in_any_installation
from pytest_flux.launcher.flux_answer import ask
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.release import FOLLOWED, parse_release
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.protocol.changes import Change
    from pytest_flux.protocol.release import Release

#: The embedded broker. Its directory is the FLUX_EXEC_PATH of embedded instances.
EMBEDDED_BROKER = f"{LIBEXEC}/flux-broker"

#: The directory of the broker below the prefix of an installed Flux.
_SYSTEM_DIRECTORY = "/libexec/flux/cmd"


class Engine(NamedTuple):
    """The program that runs as broker: ``kind`` is ``system`` or ``embedded``, ``broker`` is the path.

    ``environ`` has the variables to change in the environment of its processes; None removes a variable.
    """

    kind: str
    broker: str
    environ: dict[str, str | None]

    def apply(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return ``environ`` with the engine's changes."""
        merged = {**environ, **self.environ}
        return {name: value for name, value in merged.items() if value is not None}

    def command(self, wrap: Sequence[str]) -> list[str]:
        """The start of a broker's command line, under the command ``wrap``.

        The embedded broker is a script, which tools such as gdb cannot load. They get the interpreter as well.
        """
        if self.kind == "embedded" and wrap and not any(map(_runs_scripts, wrap)):
            return [*wrap, sys.executable, self.broker]
        return [*wrap, self.broker]

    def prefix(self, environ: Mapping[str, str]) -> str:
        """The prefix of the installed Flux; '' if it is unknown or the engine is embedded."""
        if self.kind == "system":
            for directory in (os.path.dirname(self.broker), *_exec_path(self.apply(environ))):
                if directory.endswith(_SYSTEM_DIRECTORY):
                    return directory[: -len(_SYSTEM_DIRECTORY)]
        return ""

    def release(self, environ: Mapping[str, str]) -> Release:
        """The release of flux-core that `flux version` reports, or that the embedded broker imitates."""
        command = f"{self.prefix(environ)}/bin/flux"
        if self.kind == "system" and command not in _releases:
            without_instance = {name: value for name, value in self.apply(environ).items() if name != "FLUX_URI"}
            words = ask(command, [command, "version"], without_instance).decode(errors="replace").split()
            _releases[command] = parse_release(words[1] if len(words) > 1 else "")
        return _releases.get(command) or parse_release(FOLLOWED)

    def lacks(self, change: Change, environ: Mapping[str, str]) -> bool:
        """Whether this is an installed Flux that is too old for a change."""
        return self.kind == "system" and not change.is_in(self.release(environ))


_releases: dict[str, Release] = {}
"""Cached answers of `flux version`."""


def find_engine(choice: str, environ: Mapping[str, str], dry_run: bool = False) -> Engine:
    """Find the broker for ``auto``, ``system``, ``embedded``, or the path of a broker or `flux`. Raises LaunchError.

    ``auto`` chooses the first of these: a broker in FLUX_EXEC_PATH_PREPEND or FLUX_EXEC_PATH, the broker of a
    ``flux`` on PATH, the embedded broker. ``system`` does the same without embedded brokers.

    Set ``dry_run`` if the engine will not be started. Then a ``flux`` command is run only if its path does not show
    where the broker is, and the engine's ``environ`` may be incomplete.
    """
    if choice == "embedded":
        return _embedded()
    if choice not in ("auto", "system"):
        return _at_path(choice, environ, dry_run)
    kinds = ("system",) if choice == "system" else ("system", "embedded")
    broker = _search(_exec_path(environ), kinds)
    if broker is not None:
        return _with_broker(broker, environ, dry_run)
    for engine in _installed(commands_on_path(environ), environ, dry_run):
        if engine.kind in kinds:
            return engine
    if choice == "system":
        raise LaunchError(_not_found(environ))
    return _embedded()


def installed_flux(environ: Mapping[str, str]) -> str | None:
    """The first `flux` on PATH that belongs to an installed Flux, not to another program of that name."""
    for command in commands_on_path(environ):
        if any(engine.kind == "system" for engine in _installed([command], environ, dry_run=True)):
            return command
    return None


def installed_release(environ: Mapping[str, str]) -> Release | None:
    """The release of the first installation of Flux on PATH, if any. This runs no other program called `flux`."""
    command = next(filter(is_installed, commands_on_path(environ)), None)
    return None if command is None else find_engine(command, environ, dry_run=True).release(environ)


def is_installed(command: str) -> bool:
    """Whether a `flux` command lies in an installation of Flux. This does not run the command."""
    return bool(_guess_environment(command, {}))


def _runs_scripts(word: str) -> bool:
    """Whether a word of a wrapper names an interpreter or a script, either of which may expect the broker first."""
    from pytest_flux.system.unpatched import shutil

    path = shutil.which(word, os.R_OK | os.X_OK)
    if path is None:
        return False
    with open(path, "rb") as file:
        start = file.read(4096)
    name = os.path.basename(path).rstrip("0123456789.")
    if start.startswith(b"#!"):
        # flux-start(1) runs gdb through libtool. Debian's valgrind is a script that starts the binary.
        return name not in ("libtool", "valgrind") and b"gdb" not in start
    return name in ("python", "sh", "bash", "dash")


def _embedded() -> Engine:
    if not os.path.isfile(EMBEDDED_BROKER):
        raise LaunchError(f"embedded broker: {EMBEDDED_BROKER}: {os.strerror(errno.ENOENT)}")
    return Engine("embedded", EMBEDDED_BROKER, {})


def _at_path(path: str, environ: Mapping[str, str], dry_run: bool) -> Engine:
    problem = 0
    try:
        os.stat(path)
    except OSError as error:
        problem = error.errno or errno.ENOENT
    else:
        if os.path.isdir(path):
            problem = errno.EISDIR
        elif not os.access(path, os.X_OK):
            problem = errno.EACCES
    if problem:
        reason = os.strerror(problem)
        raise LaunchError(f"--broker={path}: {reason} (expected auto, system, embedded or the path of a broker)")
    path = path if "/" in path else f"./{path}"
    if os.path.basename(path) != "flux":
        return _with_broker(path, environ, dry_run)
    engine = next(_installed([path], environ, dry_run), None)
    if engine is None:
        raise LaunchError(f"--broker={path}: cannot locate this flux's broker; pass the broker's path instead")
    return engine


def _with_broker(broker: str, environ: Mapping[str, str], dry_run: bool) -> Engine:
    """The engine for a given broker. If there is an installed Flux, its environment is used."""
    kind = _kind(broker)
    # If FLUX_EXEC_PATH leads to a real broker, a `flux` command has started us. It has already set the other
    # variables, so no changes are needed.
    if kind == "embedded" or _search(_directories(environ, "FLUX_EXEC_PATH"), ("system",)) is not None:
        return Engine(kind, broker, {})
    directory, commands = os.path.dirname(broker), commands_on_path(environ)
    if directory.endswith(_SYSTEM_DIRECTORY):
        commands.insert(0, directory[: -len(_SYSTEM_DIRECTORY)] + "/bin/flux")
    for engine in _installed(commands, environ, dry_run):
        if engine.kind == "system":
            return Engine(kind, broker, engine.environ)
    return Engine(kind, broker, {})


def _installed(commands: Iterable[str], environ: Mapping[str, str], dry_run: bool) -> Iterator[Engine]:
    """The engines of those `flux` commands that belong to Flux. Other programs have that name, too."""
    base = _without_embedded(environ)
    first_on_path = next(iter(commands_on_path(environ)), None)
    for command in commands:
        # Call the first `flux` on PATH by its name: then it does not change PATH. A `flux` that is called by its path
        # adds its own directory to PATH.
        name = "flux" if command == first_on_path else command
        answer = _guess_environment(command, base) if dry_run else {}
        if not answer:
            answer = _ask_environment(command, name, base)
        broker = _search(_exec_path(answer), ("system", "embedded"))
        if broker is not None:
            changes: dict[str, str | None] = dict.fromkeys(environ.keys() - answer.keys())
            changes.update((name, value) for name, value in answer.items() if environ.get(name) != value)
            yield Engine(_kind(broker), broker, changes)


def _guess_environment(command: str, environ: Mapping[str, str]) -> dict[str, str]:
    """Guess the environment of a `flux` command from its place in an installation; {} if it is in none."""
    prefix = os.path.dirname(os.path.dirname(os.path.realpath(command)))
    directory = prefix + _SYSTEM_DIRECTORY
    return {**environ, "FLUX_EXEC_PATH": directory} if _search([directory], ("system",)) else {}


def _ask_environment(command: str, name: str, environ: Mapping[str, str]) -> dict[str, str]:
    """Get the environment that ``command``, called by ``name``, gives to programs; empty without a valid answer.

    Other programs have the name `flux`, too. The answer of a program that fails, hangs or writes without end is
    ignored. An installed Flux answers within milliseconds.
    """
    # `flux /path/of/program` runs this program in exactly the environment that `flux start` would have. (`flux env`
    # would add PYTHONPATH.)
    answer = ask(command, [name, "/usr/bin/env", "-0"], environ)
    if not answer.endswith(b"\0"):
        return {}
    entries = (os.fsdecode(entry).partition("=") for entry in answer[:-1].split(b"\0"))
    return {name: value for name, equals, value in entries if equals}


def _search(directories: Iterable[str], kinds: tuple[str, ...]) -> str | None:
    """Find the first executable ``flux-broker`` of one of the ``kinds``.

    In the directory ``.``, its path is ``./flux-broker``, as in Flux.
    """
    for directory in directories:
        path = f"{directory}/flux-broker"
        if is_in_any_installation(path, EMBEDDED_BROKER):
            # The embedded broker of another installation must not pass for flux-core.
            path = EMBEDDED_BROKER
        if os.access(path, os.X_OK) and os.path.isfile(path) and _kind(path) in kinds:
            return path
    return None


def _kind(broker: str) -> str:
    try:
        return "embedded" if os.path.samefile(broker, EMBEDDED_BROKER) else "system"
    except OSError:
        return "system"


def _directories(environ: Mapping[str, str], name: str) -> list[str]:
    return [directory for directory in environ.get(name, "").split(":") if directory]


def _exec_path(environ: Mapping[str, str]) -> list[str]:
    return _directories(environ, "FLUX_EXEC_PATH_PREPEND") + _directories(environ, "FLUX_EXEC_PATH")


def commands_on_path(environ: Mapping[str, str]) -> list[str]:
    """Every executable ``flux`` on PATH, in order."""
    commands = [f"{directory}/flux" for directory in _directories({"PATH": os.defpath, **environ}, "PATH")]
    return [command for command in commands if os.access(command, os.X_OK) and os.path.isfile(command)]


def _without_embedded(environ: Mapping[str, str]) -> dict[str, str]:
    """Return ``environ`` without the embedded broker's directory in FLUX_EXEC_PATH and FLUX_EXEC_PATH_PREPEND."""
    cleaned = dict(environ)
    for name in ("FLUX_EXEC_PATH_PREPEND", "FLUX_EXEC_PATH"):
        kept = [directory for directory in _directories(environ, name) if _search([directory], ("embedded",)) is None]
        if name in cleaned:
            cleaned[name] = ":".join(kept)
    return cleaned


def _not_found(environ: Mapping[str, str]) -> str:
    names = ("FLUX_EXEC_PATH_PREPEND", "FLUX_EXEC_PATH")
    places = [f"{name} ({environ.get(name, 'not set')})" for name in names]
    commands = commands_on_path(environ)
    place = f"what {', '.join(commands)} says of it" if commands else "a flux command on PATH: there is none"
    return f"Could not locate broker in {', '.join(places)} or by {place}"
