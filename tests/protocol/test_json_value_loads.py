"""Our direct use of the C scanner gives the same values and errors as the json package."""

import json
import subprocess
import sys

from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.protocol.json_value import loads

TOKENS = [*'[]{},:" \n\f\\', '"a"', "1", "-2.5e3", "NaN", "-Infinity", "null", "true", "\\ud800", "é"]


def outcome(decode, text):
    try:
        return repr(decode(text))
    except ValueError as error:
        return type(error), str(error)


@given(st.lists(st.sampled_from(TOKENS), max_size=7).map("".join))
def test_values_and_errors(text):
    assert outcome(loads, text) == outcome(loads, text.encode()) == outcome(json.loads, text)


def test_an_error_before_json_is_imported():
    program = "from pytest_flux.protocol.json_value import decode_json; decode_json('{1}')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.stderr.splitlines()[-1].startswith("json.decoder.JSONDecodeError: Expecting property name")
