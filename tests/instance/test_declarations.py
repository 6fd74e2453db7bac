"""A setting is declared in ``Settings``. These tests name each other place that lacks it."""

import re
from collections.abc import Collection
from pathlib import Path

import pytest

from pytest_flux.instance import PERSONALITIES
from pytest_flux.instance.settings import NAMES, FixtureKeywords, MarkerKeywords, Settings, SettingsKeywords
from pytest_flux.launcher import flux_start
from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.plugin.session import essentials
from pytest_flux.plugin.settings import interface
from pytest_flux.protocol.options import OptionParser
from pytest_flux.protocol.schedulers import SCHEDULERS

DOCS = Path(__file__).parents[2] / "docs"
NOT_FOR_THE_LAUNCHER = {"personality", "attrs", "timeout", "cluster", "sandbox", "statedir"}
"""Settings that the test's process uses itself, or converts to other fields of the spec."""

FOR_THE_LAUNCHER = [name for name in NAMES if name not in NOT_FOR_THE_LAUNCHER]
OPTIONS = {option.name.removeprefix("test-").replace("-", "_"): option for option in flux_start.OPTIONS}


def quoted(text: str) -> list[str]:
    return re.findall(r"``(\w+)", text)


WITHOUT_A_ROW = ("rundir", "statedir", "attrs", "conf", "hosts", "clock")
PLACES = {
    "instance/settings.py:SettingsKeywords": SettingsKeywords.__annotations__,
    "instance/settings.py:MarkerKeywords": MarkerKeywords.__annotations__,
    "instance/settings.py:FixtureKeywords": FixtureKeywords.__annotations__,
    "the docstring of instance/settings.py:Settings": quoted(Settings.__doc__ or ""),
    "plugin/session/essentials.py:MARKER": re.findall(r"(\w+)=", essentials.MARKER),
    "plugin/settings/interface.py:SHAPE": {*(each.name for each in interface.SHAPE), *WITHOUT_A_ROW},
    "docs/reference.rst (run python docs/reference.py)": quoted((DOCS / "reference.rst").read_text(encoding="utf-8")),
    "launcher/spec.py:LaunchSpec": {*LaunchSpec._fields, *NOT_FOR_THE_LAUNCHER},
    "launcher/flux_start.py:OPTIONS": {*OPTIONS, *NOT_FOR_THE_LAUNCHER},
}


@pytest.mark.parametrize("place", PLACES)
def test_every_setting_is_declared(place: str) -> None:
    declared: Collection[str] = PLACES[place]
    missing = [name for name in NAMES if name not in declared]
    assert not missing, f"add {', '.join(missing)} to {place}"


NO_SETTING = {
    "setattr": "the setting is called attrs",
    "killer_timeout": "the old name of exit_timeout",
    "rundir_cleanup": "a fixture removes the rundir if it has created it, and never another",
    "config_path": "cluster= reads a site's files, and broker_opts= can pass the option",
    "sysconfig": "the system's configuration would make a test contact the real cluster's hosts",
    "recovery_in_place": "statedir= restarts an instance in place",
    "recovery_rollback": "a repair for administrators, which loses jobs",
    "caliper_profile": "it only sets environment variables, which wrap= can do",
    "verbose": "--flux-pmi-trace",
    "report": "--flux-report",
    **dict.fromkeys(("noexec", "attach", "link", "install_bindings", "version"), "starts no instance"),
}


def test_every_option_of_flux_start_is_a_setting_or_exempt() -> None:
    assert {name for name in OPTIONS if name and name not in NAMES} == set(NO_SETTING)


def test_options_have_the_defaults_of_the_settings() -> None:
    for option in interface.SHAPE:
        assert (getattr(Settings(), option.name) or None) == (option.default or None), option.name


def test_options_have_the_choices_of_the_settings() -> None:
    assert (interface.PERSONALITIES, interface.SCHEDULERS) == (PERSONALITIES, SCHEDULERS)


@pytest.mark.parametrize("name", FOR_THE_LAUNCHER)
def test_flux_start_passes_its_option_on(name: str) -> None:
    option = OPTIONS[name]
    word = f"--{option.name}=7" if option.argument else f"--{option.name}"
    spec = flux_start._make_spec(OptionParser("flux-start", flux_start.OPTIONS).parse([word]))
    assert getattr(spec, name) != getattr(LaunchSpec(), name), f"set {name} in launcher/flux_start.py:_make_spec"
