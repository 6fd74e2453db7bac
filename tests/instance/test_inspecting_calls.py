"""A debugger reads every attribute of a call to show it."""

import inspect

import pytest

import pytest_flux


def test_listing_the_attributes_leaves_the_input_alone():
    shown = {}
    with pytest_flux.start(broker="embedded") as flux:
        flux.program("solver", lambda call: shown.update(inspect.getmembers(call)))
        assert flux.run("solver; cat", input="for the script").stdout == "for the script"
    assert {"argv", "cwd", "env", "job"} <= shown.keys()


def test_a_misspelled_stdin_still_gets_a_hint():
    with pytest.raises(AttributeError, match="did you mean 'stdin'"):
        _ = pytest_flux.Call([], "/", {}, None).std_in
