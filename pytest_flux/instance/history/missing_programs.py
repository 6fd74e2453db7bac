"""Say how a test can supply a program or file that a job has not found."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.protocol import job_directory
from pytest_flux.sandbox.policy import has_system_programs
from pytest_flux.sandbox.reports import READ_ONLY_REMEDY
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.instance.history.shell_errors import ShellError
    from pytest_flux.sandbox.view import Sandbox

_BASH_WORDS = frozenset(
    {"[[", "alias", "declare", "disown", "export", "function", "let", "local", "mapfile", "popd", "pushd"}
    | {"readarray", "readonly", "select", "shopt", "source", "time", "trap", "type", "typeset", "ulimit"}
    | {"case", "do", "done", "elif", "esac", "fi", "for", "read", "return", "then"}
)
_CSH_WORDS = frozenset({"@", "end", "endif", "foreach", "limit", "setenv", "unlimit", "unsetenv"})

_PROGRAM = re.compile(r"(?![A-Z\d_]+$)\w[\w.+-]*|(?!-)[^\s=]*/\S+")
"""A plausible program. An option, a number or a variable in that place comes from a mistake in the script."""

_BASH_SYNTAX = re.compile(r'\d: (?:Bad substitution|Syntax error: (?:"\("|redirection) unexpected|set: .* pipefail)')
"""The messages of dash for the commonest features of bash."""


def remedy_for_dash(error: ShellError, interpreter: str) -> str:
    """The remedy if ``sh`` has failed because it is dash here. ``interpreter`` is how the job names its shell."""
    if "dash" in interpreter or os.path.basename(os.path.realpath("/bin/sh")) != "dash":
        return ""
    lacks_builtin = error.missing in _BASH_WORDS and error.line.endswith(": not found")
    if not (lacks_builtin or _BASH_SYNTAX.search(error.line)):
        return ""
    fact = f"`{error.missing}` is part of bash, not a program; " if error.missing else ""
    return f"{fact}sh is bash at most sites, but dash on this machine: run these lines with bash, as with #!/bin/bash"


def remedy_for(
    error: ShellError, stand_ins: Collection[str], sandbox: Sandbox | None = None, *, is_sourced: bool = False
) -> str:
    """The remedy for an error of a shell; empty if we know none. A file that ``is_sourced`` needs no stand-in."""
    if error.missing and "/" not in error.missing:
        # Any path in the message is that of a sourced file.
        return remedy_in_script(error.missing, stand_ins)
    if is_sourced:
        error = error._replace(missing="")
    if f"/{job_directory.PREFIX}" in error.absolute_path:
        # Flux runs a copy of a batch script in this temporary directory, so no test can put a file beside $0.
        return ""
    if os.path.basename(error.missing) == "flux":
        return _link_to_flux(error.missing)
    if sandbox is not None and _may_be_inside(error, sandbox):
        remedy = "if the site has this file, create it by its full path with flux_instance."
        if is_sourced:
            return f"{remedy}path()"
        return f"{remedy}program() or path()" if _PROGRAM.fullmatch(error.missing) else ""
    directory = os.path.dirname(error.absolute_path)
    if directory and has_system_programs(directory):
        remedy = f"flux_instance.program({error.missing!r}) creates this file if sandbox= names {directory!r}"
        return remedy if error.missing else ""
    if error.is_read_only:
        return READ_ONLY_REMEDY
    # A site's path starts with a directory that this machine lacks, such as /usr/workspace. "/out" is rather the
    # result of an unset variable.
    names = error.absolute_path.split("/")
    if len(names) > 2 and not os.path.exists("/".join(names[:3])):
        how = "path() or program()" if error.missing else "path()"
        return f"a path of the site needs a directory in sandbox=, which the test fills with flux_instance.{how}"
    return remedy_in_script(error.missing, stand_ins)


def _link_to_flux(path: str) -> str:
    """The remedy for a missing path of `flux`, for which program() makes no stand-in."""
    if not os.path.isabs(path):
        return "call `flux` without a path"
    directory = os.path.dirname(path)
    return (
        f"call `flux` without a path, or name {directory!r} in sandbox= and add a link: "
        f"(flux_instance.path({directory!r}) / 'flux')"
        ".symlink_to(shutil.which('flux', path=flux_instance.env['PATH']))"
    )


def _may_be_inside(error: ShellError, sandbox: Sandbox) -> bool:
    """Whether an error may be about a path in the sandbox's directories, so that naming another would not help."""
    if not error.absolute_path:
        return "/" in error.missing
    # The error may be about a loop of links.
    with suppress(OSError, ValueError):
        return sandbox.is_private(error.absolute_path) or sandbox.is_writable(error.absolute_path)
    return True


def remedy_in_script(name: str, stand_ins: Collection[str]) -> str:
    """The remedy for a command that a shell has not found; empty if a stand-in would only hide a mistake."""
    if name in _BASH_WORDS or name in _CSH_WORDS:
        shell = "bash" if name in _BASH_WORDS else "csh"
        return f"`{name}` is part of {shell}, not a program: run these lines with {shell}"
    if name not in stand_ins and not _PROGRAM.fullmatch(name):
        return ""
    if name in stand_ins and "/" not in name:
        return "it has a stand-in, but PATH was replaced, as by a login shell's profile: use the stand-in's .path"
    return f"if this is a program, note that {only_tasks(name)}" if "/" in name else remedy_for_task(name, stand_ins)


def remedy_for_task(name: str, stand_ins: Collection[str]) -> str:
    """The remedy for the missing command of a task."""
    if not name.strip():
        return ""
    if name == "flux":
        return "PATH was replaced, as by a login shell's profile: add the directory of `flux` there"
    if os.path.basename(name) == "flux":
        return _link_to_flux(name)
    if name in stand_ins:
        return "it has a stand-in, but only for jobs that are submitted after program(), with the test's environment"
    if name in _BASH_WORDS | {"cd"} or re.search(r"[\s=]", name):
        return "Flux starts a task without a shell: use `bash -c` for a shell's syntax"
    text = f"to replace it, call flux_instance.program({name!r})"
    similar = difflib.get_close_matches(name, stand_ins, n=1)
    return f"{text} (there is a stand-in for {similar[0]!r})" if similar else text


def describe_existing(name: str, cwd: str, search_path: str | None, sandbox: Sandbox | None) -> str:
    """Why a program that exists was "not found", so that a stand-in would hide the mistake; empty if it is absent.

    ``search_path`` is None if the job has no PATH.
    """
    places = [""] if "/" in name else (os.defpath if search_path is None else search_path).split(":")
    for place in places:
        if (line := _first_line(os.path.join(cwd, place, name), sandbox)) is not None:
            detail = f": its first line is {line!r}" if line.startswith("#!") else ""
            return f"the file exists, but its interpreter does not{detail}"
    if _first_line(os.path.join(cwd, name), sandbox) is not None:
        reason = "but the job has no PATH" if search_path is None else "which is not on PATH"
        return f"the file is in the job's directory, {reason}: write ./{name}"
    return ""


def _first_line(path: str, sandbox: Sandbox | None) -> str | None:
    """The first line of a regular file as jobs see it; None if there is no such file."""
    with suppress(OSError, ValueError):
        path = path if sandbox is None else sandbox.locate(path)
        if os.path.isfile(path):
            with open(path, "rb") as file:
                return file.readline(200).removesuffix(b"\n").decode(errors="replace")
    return None


def only_tasks(path: str) -> str:
    """Explain what to do about a path that is called directly."""
    return (
        f"program({path!r}) replaces only the command of a task, "
        "unless the file is in a directory of sandbox=: add one, and give program() the full path"
    )
