"""An exception is found wherever a call of a logger has put it."""

import logging

import pytest

from pytest_flux.plugin.features.causes import errors

ERROR = KeyError("lost")


@pytest.mark.parametrize("call", [(ERROR,), ("%s", ERROR), ("%(error)s", {"error": ERROR})])
def test_forms_of_arguments(caplog, call):
    logging.getLogger("tool").error(*call)
    assert [each.code for each in errors.of_log(caplog.records)] == ["exception-logged"]
