"""Writes manual pages and completion scripts: ``python docs/manual.py DIRECTORY``. The build of a wheel does this."""

from __future__ import annotations

import inspect
import re
import sys
from pathlib import Path

import pytest_flux
from pytest_flux import plugin
from pytest_flux.embedded.commands import completion, manual
from pytest_flux.instance.setting_table.table import OPTIONS

ABOUT = """\
The plugin provides Flux instances to tests. A test that requests the flux_instance fixture gets its own instance,
configured by the flux marker, as in @pytest.mark.flux(size=4). All processes, sockets and directories are removed
afterwards. If Flux is not installed, the plugin uses an embedded broker written in Python.

Inside an embedded instance, flux help COMMAND shows the manual page of a command. The full manual is in the docs/
directory of the repository."""


def write(directory: Path) -> None:
    """Write all files below a directory, as they lie below the prefix of an installation."""
    # flux-core may be installed in the same prefix. pip would overwrite its files of the same names, and delete them
    # on uninstall. So the completion of `flux` stays out of the standard places.
    files = {f"man/man1/{name}": text for name, text in manual.pages()}
    files["man/man7/pytest-flux.7"] = plugin_page()
    for name, text in completion.scripts():
        suffix = ".bash" if name.startswith("bash") else ""
        files[f"pytest-flux/completion/{Path(name).name}{suffix}"] = text
        if "flux-start" in name:
            files[name] = text
    for name, text in files.items():
        path = directory / "share" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")


def plugin_page() -> str:
    """pytest-flux(7)."""
    lines = [
        *manual.head("pytest-flux", 7, "Flux instances for pytest"),
        ".SH DESCRIPTION",
        *manual.paragraphs(ABOUT),
    ]
    lines.append(".SH FIXTURES")
    for name in plugin.__all__:
        fixture = getattr(plugin, name)
        lines += manual.entry(_bold(name), _plain(getattr(fixture, "__wrapped__", fixture)))
    lines += [".SH SETTINGS", *_settings()]
    lines += [".SH OPTIONS", "Each option can also be set in the ini file as \\fBflux_NAME\\fR."]
    for setting in OPTIONS.values():
        lines += manual.entry(_bold(setting.usage), f"{setting.help}.")
    return manual.finish([*lines, *manual.see_also("pytest-flux-start(1)", "pytest-flux-commands(1)", "pytest(1)")])


def _settings() -> list[str]:
    """The list in the docstring of Settings."""
    head, _, rest = _plain(pytest_flux.Settings).partition("* ")
    lines = list(manual.paragraphs(head.strip()))
    for item in rest.split("\n* "):
        lines += [".IP \\(bu 2", manual.escaped(" ".join(item.split()))]
    return lines


def _bold(text: str) -> str:
    return f"\\fB{manual.escaped(text)}\\fR"


def _plain(thing: object) -> str:
    return re.sub(r"``?([^`]+)``?", r"\1", inspect.getdoc(thing) or "")


if __name__ == "__main__":
    write(Path(sys.argv[1]))
