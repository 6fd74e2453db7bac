"""The manual states the value of every limit that can reject a user's input."""

import re
from pathlib import Path

from pytest_flux.protocol import limits

UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
NEVER_REJECT = {"UNREAD_IN_MEMORY", "UNREAD_OF_PEER"}


def test_every_limit_is_in_the_manual():
    page = (Path(__file__).parents[2] / "docs/sizes.rst").read_text(encoding="utf-8").replace(",", "")
    stated = {int(number) * UNITS[unit] for number, unit in re.findall(r"(\d+)\s*([KMG]iB)?", page)}
    missing = {name for name, value in vars(limits).items() if type(value) is int and value not in stated}
    assert missing <= NEVER_REJECT
