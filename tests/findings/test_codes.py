"""The table of codes is complete, and each code is tested in both directions."""

import re
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.findings.codes import CODES
from tests.findings.support import code_of, mistakes


def find_all(pattern, directory):
    return [found for path in directory.rglob("*.py") for found in re.findall(pattern, path.read_text("utf-8"))]


@pytest.mark.parametrize("decorator", ["produces", "avoids"])
def test_each_code_has_a_test(decorator):
    declared = re.findall(r'"([\w-]+)"', "".join(find_all(rf"@{decorator}\(([^)]*)\)", Path(__file__).parents[1])))
    assert {*declared, *map(code_of, mistakes())} == set(CODES)


def test_the_source_uses_only_codes_of_the_table():
    used = set(find_all(r'Finding\(\s*"([^"]+)"', Path(pytest_flux.__file__).parent))
    assert "job-held" in used
    assert used <= set(CODES)
