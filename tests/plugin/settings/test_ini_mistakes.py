"""Comments, quotes and several values on one line of the ini file are understood or rejected."""

import pytest

from pytest_flux.instance.setting_table.table import OPTIONS
from pytest_flux.plugin.settings import options


def read(pytester, name, text, suffix=".ini"):
    pytester.makefile(suffix, pytest=f"[pytest]\n{OPTIONS[name].key} = {text}")
    config = pytester.parseconfig()
    return options.value_of(config, name)


@pytest.mark.parametrize("name", ["rundir", "dump_dir", "sandbox", "wrap", "attrs", "uri", "workers_args", "size"])
@pytest.mark.parametrize("sign", ["#", ";"])
@pytest.mark.slow
def test_a_comment_is_rejected(pytester, name, sign):
    with pytest.raises(pytest.UsageError, match=f"{OPTIONS[name].key}: .*put a comment on a line of its own"):
        read(pytester, name, f"/a=1  {sign} it's local")


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("sandbox", "/p/a /p/b", "separate several paths with commas"),
        ("sandbox", "/p/a ~/b", "separate several paths with commas"),
        ("rundir", "runs ../more", "expected only one path"),
        ("rundir", "runs\n  more", "expected only one path"),
        ("dump_dir", "dumps, more", "expected only one path"),
        ("dump_dir", '"dumps"', "remove the quotes"),
    ],
)
@pytest.mark.slow
def test_a_second_path_is_rejected(pytester, name, text, advice):
    with pytest.raises(pytest.UsageError, match=advice):
        read(pytester, name, text)


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("wrap", "env, A=1", "env,A=1"),
        ("broker_opts", "\n  -v\n  # a comment\n  -Sa=b c,\n  -Sd=e", "-v,-Sa=b c,-Sd=e"),
        ("sandbox", "/p/my data, /p/c#", ("/p/my data", "/p/c#")),
        ("dump_dir", "my dumps/today", "my dumps/today"),
        ("dump_dir", "Doe, Jane/dumps", "Doe, Jane/dumps"),
        ("conf", 'a.b=["sh", "-c", "x ; y # z"]', {"a": {"b": ["sh", "-c", "x ; y # z"]}}),
    ],
)
@pytest.mark.slow
def test_other_values_are_understood(pytester, name, text, value):
    pytester.mkdir("Doe, Jane")
    assert read(pytester, name, text) == value


def test_a_string_in_toml_has_no_comment(pytester):
    assert read(pytester, "dump_dir", '"run #1"  # a comment', ".toml") == "run #1"
