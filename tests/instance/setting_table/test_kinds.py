"""The values that each kind of setting accepts from options and keywords, and their normal forms."""

from datetime import timedelta

import pytest

from pytest_flux.instance.setting_table import kinds, path_kinds


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        (kinds.Count(), 0, 0),
        (kinds.Count(1), 1, 1),
        (kinds.Flag(), False, False),
        (kinds.Truth(), "yes", True),
        (kinds.Seconds(), 0, 0.0),
        (kinds.Seconds(), "2m", 120.0),
        (kinds.Seconds(), timedelta(hours=1), 3600.0),
        (kinds.TimeLimit(), None, 0.0),
        (kinds.Choice("a", "b"), "b", "b"),
        (kinds.Choice("a", may_be_empty=True), "", ""),
        (kinds.Filters(), ["error, ignore:ran-in-tmp", "default"], ("error", "ignore:ran-in-tmp", "default")),
        (path_kinds.PathOrFlag(), None, False),
        (path_kinds.Paths(), ("/a/../b", "/c"), ("/b", "/c")),
        (path_kinds.Sandbox(), (), True),
    ],
)
def test_valid_keyword(kind, value, expected):
    assert kind.check(value) == expected


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (kinds.Count(), -1, "integer >= 0"),
        (kinds.Count(1), 0, "integer >= 1"),
        (kinds.Count(), True, "integer"),
        (kinds.Count(), 2.0, "integer"),
        (kinds.Count(), "2", "integer"),
        (kinds.Flag(), 1, "True or False"),
        (kinds.Seconds(), -1, "expected seconds"),
        (kinds.Seconds(), True, "expected seconds"),
        (kinds.Seconds(), "03:00:00", "did you mean '3h'"),
        (kinds.Choice("manual", "auto"), "manul", "'manual'"),
        (kinds.Choice("a"), "", "a"),
        (kinds.BrokerOptions(), "sleep,1", "expected options"),
        (kinds.Hostlist(), ["a"], "expected a hostlist"),
        (kinds.Table(), ["a=b"], "expected a mapping"),
        (kinds.Filters(), "warn", "valid actions"),
        (kinds.Filters(), "error:ran-in-temp", "'ran-in-tmp'"),
        (path_kinds.Directory(), "", "path of a directory"),
        (path_kinds.Paths(), "a\0b", "path of a file"),
    ],
)
def test_invalid_keyword(kind, value, message):
    with pytest.raises(ValueError, match=message):
        kind.check(value)


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        (kinds.Count(), "0", 0),
        (kinds.Flag(), "On", True),
        (kinds.Flag(), "no", False),
        (kinds.Table(), " a = b=c ", ("a", "b=c")),
        (path_kinds.Directories(), "/a, /b\n/c,", ("/a", "/b", "/c")),
        (path_kinds.Sandbox(), "False", False),
    ],
)
def test_option(kind, text, expected):
    assert kind.parse(text) == expected


def test_dotted_names_become_tables():
    assert kinds.Configuration().parse_array(["a.b=1", "a.c=1h", "d={}"]) == {"a": {"b": 1, "c": "1h"}, "d": {}}
    with pytest.raises(ValueError, match="'a' is a value, not a table"):
        kinds.Configuration().parse_array(["a=1", "a.b=2"])


def test_a_list_parametrizes_unless_it_is_the_value():
    assert kinds.Count().parametrizes([1, 2])
    assert kinds.BrokerOptions().parametrizes([["-v"], []])
    assert not kinds.BrokerOptions().parametrizes(["-v", "-Sa=b"])
    assert not kinds.Filters().parametrizes(["error", "ignore"])
