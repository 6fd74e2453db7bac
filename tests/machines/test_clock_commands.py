"""The commands of the virtual clock in other locales."""

import locale

import pytest

from pytest_flux.clock.commands.common import parse_duration


def test_a_decimal_comma_is_valid_only_in_a_locale_that_has_one(monkeypatch):
    # Few machines have such a locale installed.
    monkeypatch.setattr(locale, "setlocale", lambda *_: "")
    with pytest.raises(ValueError, match="1,5"):
        parse_duration("1,5h")
    monkeypatch.setattr(locale, "localeconv", lambda: {"decimal_point": ","})
    assert parse_duration("1,5h") == parse_duration("1.5h") == 5400
