"""``_flux._resourcecount``, which the Python files of newer releases import."""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

import pytest

from pytest_flux import bindings
from pytest_flux.embedded.bindings.ffi import NULL
from pytest_flux.embedded.bindings.resourcecount import RESOURCECOUNT_INVALID_VALUE, lib
from pytest_flux.protocol import changes
from tests.embedded.bindings.sides import Client, c_client, instance_of

SHORT = lib.RESOURCECOUNT_FLAG_SHORT

VALID = [
    ("0", "0", [0]),
    ("[4]", "4", [4]),
    ("2-2", "2", [2]),
    ("9,1,7-8", "1,7-9", [1, 7, 8, 9]),
    ("2-9:3", "2-9:3", [2, 5, 8]),
    ("[3-20:2:*]", "3-20:2:*", [3, 6, 12]),
    ("2-64:3:^", "2-64:3:^", [8, 27, 64]),
    ("1+:4000000000:^", "1+:4000000000:^", [1]),
    ("4294967292+", "4294967292+", [4294967292, 4294967293]),
    ('{"min": 2, "max": 4}', "2-4", [2, 3, 4]),
    ('{"min": 1, "max": 9, "operand": 2, "operator": "^"}', "1-9:2:^", [1, 4, 9]),
]
INVALID = [
    *("", "x", "01", "-1", "1-", "2-1", "0-3", "0+", "1,", "[1", "1-4:0", "1-4:1:*", "1-4:2:/", "1-4:2:", "5-8:2:^"),
    *("4294967294", "{", "{}", '{"min": 0}', '{"min": true}', '{"min": 1, "max": null}', '{"min": 1, "operator": 1}'),
]


@pytest.mark.parametrize(("text", "canonical", "values"), VALID)
def test_values(text: str, canonical: str, values: list[int]) -> None:
    count = lib.resourcecount_decode(text.encode())
    assert lib.resourcecount_encode(count, SHORT).decode() == canonical
    assert (lib.resourcecount_first(count), lib.resourcecount_last(count)) == (values[0], values[-1])
    assert [lib.resourcecount_next(count, value) for value in values] == [*values[1:], RESOURCECOUNT_INVALID_VALUE]


@pytest.mark.parametrize("text", INVALID)
def test_invalid_counts(text: str) -> None:
    assert lib.resourcecount_decode(text.encode()) is NULL


DESCRIBE = """
import json, sys, flux, flux.job
from flux.resourcecount import ResourceCount

def describe(text):
    try:
        count = ResourceCount(text)
    except ValueError:
        return None
    return [list(count), count.last, count.is_integer, [count.encode(flags) for flags in (0, 2, 4, 6)]]

job = flux.job.submit(flux.Flux(), flux.job.JobspecV1.from_command(["true"]))
print(json.dumps([flux.job.result(flux.Flux(), job).result, *map(describe, sys.argv[1:])]))
"""


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.since(changes.RESOURCE_COUNTS)
def test_the_newest_python_files_work_as_on_their_c_modules(system_flux: str, tmp_path: Path) -> None:
    real = c_client(system_flux)
    shutil.copytree(f"{real.path}/flux", tmp_path / "flux", ignore=shutil.ignore_patterns("__pycache__"))
    ours = Client("ours", sys.executable, f"{bindings.directory()}:{tmp_path}")
    texts = [*(text for text, _, _ in VALID), *INVALID]
    with instance_of("embedded") as instance:
        answers = [json.loads(client.run(instance, "-c", DESCRIBE, *texts).stdout) for client in (real, ours)]
    assert answers[0][0] == "COMPLETED"
    assert answers[1] == answers[0]
