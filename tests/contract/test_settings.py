"""Settings keep their meaning beyond ``Settings``: in a real start, and as options and ini keys."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.instance.setting_table import path_kinds
from pytest_flux.instance.setting_table.table import OF_INSTANCE, OPTIONS
from pytest_flux.launcher.engine import EMBEDDED_BROKER
from pytest_flux.plugin.settings import given_settings, options
from tests.contract import calls
from tests.contract.world import World

pytestmark = pytest.mark.slow


def with_type(settings, word):
    return [each.name for each in settings if word in each.kind.annotation]


WITH_PATHS = {
    "attrs": lambda w: {"statedir": w.path},
    "broker": lambda w: Path(EMBEDDED_BROKER),
    "cluster": lambda w: (calls.write(w.path / "site.toml", calls.SITE),),
    "recovery": lambda w: w.archive,
    "rundir": lambda w: w.path / "run",
    "sandbox": lambda w: (Path("/p/a"),),
    "sandbox_copy": lambda w: (w.path,),
    "statedir": lambda w: w.path / "state",
    "wrap": lambda w: (Path(shutil.which("env")), "A=1"),
}
"""A value with path objects for each setting that accepts them."""


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.needs("bubblewrap")] if "sandbox" in name else [])
        for name in sorted({*with_type(OF_INSTANCE, "Path"), *WITH_PATHS})
    ],
)
def test_an_instance_starts_with_path_objects(tmp_path, name):
    assert name in WITH_PATHS, f"add {name} to WITH_PATHS"
    with (
        World(tmp_path, "embedded") as w,
        pytest_flux.start(**{"broker": "embedded", name: WITH_PATHS[name](w)}) as flux,
    ):
        assert flux.client.getattr("rank") == "0"


@pytest.mark.parametrize("name", with_type(OF_INSTANCE, "Sequence"))
def test_an_instance_starts_with_each_form_of_words(name):
    words = calls.SEQUENCES[name](None)
    for form in list, tuple, ",".join:
        pytest_flux.start(broker="embedded", **{name: form(words)}).stop()
    with pytest.raises(pytest_flux.SettingsError, match=f"{name}="):
        pytest_flux.start(broker="embedded", **{name: (*words, 1)})


@pytest.fixture(params=["option", "ini", "toml"])
def read(request, pytester):
    """The normal form of a value that is given in one of the sources."""

    def read(name, value):
        setting, arguments = OPTIONS[name], []
        if request.param == "toml":
            pytester.makepyprojecttoml(f"[tool.pytest.ini_options]\n{setting.key} = {json.dumps(value)}")
        elif request.param == "ini":
            pytester.makeini(f"[pytest]\n{setting.key} = {value}")
        elif setting.kind.metavar:
            arguments = [f"{setting.option}={value}"]
        elif value:
            arguments = [setting.option]
        config = pytester.parseconfig(*arguments)
        given_settings.check(config)
        return setting.check(options.value_of(config, name))

    return read


def test_an_explicit_default_changes_nothing(read):
    for name, setting in OPTIONS.items():
        if setting.has_ini and isinstance(setting.default, (int, float, str)):
            assert read(name, setting.default) == setting.default, name


def test_a_tilde_is_the_home_directory(read, monkeypatch):
    monkeypatch.setenv("HOME", "/p/home")
    for name, setting in OPTIONS.items():
        if isinstance(setting.kind, path_kinds.Path) or name == "broker":
            assert read(name, "~/a") in ("/p/home/a", ("/p/home/a",)), name


@pytest.mark.parametrize("home", ["/p/home", "/", None])
def test_a_tilde_ignores_the_home_of_a_test(pytester, monkeypatch, home):
    monkeypatch.delenv("HOME")
    if home:
        monkeypatch.setenv("HOME", home)
    expected = os.path.abspath(os.path.expanduser("~/d"))
    # The end of this session must not stop the fork server of our own.
    monkeypatch.setattr("pytest_flux.launcher.forkserver.close", lambda: None)
    config = pytester.parseconfigure("--flux-dump-dir=~/d")
    monkeypatch.setenv("HOME", "/p/patched")
    assert options.value_of(config, "dump_dir") == expected


def test_a_path_object_is_one_word(tmp_path):
    wrapper = calls.write(tmp_path / "a,b c", '#!/bin/sh\n: >"$0.ran"\nexec "$@"\n')
    wrapper.chmod(0o755)
    pytest_flux.start(broker="embedded", wrap=wrapper).stop()
    assert (tmp_path / "a,b c.ran").exists()


def test_commas_separate_paths(read, monkeypatch):
    monkeypatch.setenv("HOME", "/p/home")
    for name in with_type(OPTIONS.values(), "tuple[Path"):
        assert read(name, "/p/a, ~/b") == ("/p/a", "/p/home/b"), name


def test_an_existing_path_is_neither_a_list_nor_a_flag(read, pytester):
    assert [read("recovery", each) for each in (True, "off", "1")] == [True, False, "1"]
    for name, path in ("cluster", "a,b"), ("recovery", "off"):
        directory = pytester.mkdir(path)
        assert os.path.samefile(read(name, path), directory)
