"""Help for tests of findings. ``test_codes.py`` checks that each code is named by both decorators somewhere."""

from __future__ import annotations

import re
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from pytest_flux import _host
from pytest_flux.findings import log

MISTAKES = Path(__file__).with_name("mistakes.py")


def mistakes():
    """The names of the tests in MISTAKES, whose codes need no decorators."""
    return re.findall(r"^def (test_\w+)", MISTAKES.read_text(), re.MULTILINE)


def code_of(mistake):
    return mistake.removeprefix("test_").partition("__")[0].replace("_", "-")


def produces(*codes):
    """Declare that a test asserts that findings with these codes are reported."""
    return lambda test: test


def avoids(*codes):
    """Declare that a test asserts that these codes are not reported, in a situation that resembles theirs."""
    return lambda test: test


@contextmanager
def recorded():
    """Yield a list that receives the findings instead of the plugin. Those of other processes arrive at the end."""
    found = []
    with mock.patch.multiple(_host.current(), report=found.append, takes_findings=True):
        yield found
        log.read_all()
