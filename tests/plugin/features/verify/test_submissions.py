"""Which submissions get the same answer, so that only one of them needs to be judged."""

import pytest

from tests.plugin.features.verify.submissions import make_submission


@pytest.mark.parametrize(
    ("changes", "is_alike"),
    [
        ({"command": ["solver", "b.dat"]}, True),
        ({"system": {"cwd": "/elsewhere"}}, True),
        ({"system": {"cwd": 5}}, False),
        ({"system": {"queue": "gpu"}}, False),
        ({"system": {"duration": 60}}, False),
        ({"role": "guest"}, False),
        ({"parents": "f2"}, False),
    ],
)
def test_only_labels_and_arguments_may_differ(changes, is_alike):
    first = make_submission(["solver", "a.dat"], system={"cwd": "/here"})
    system = {"cwd": "/here", **changes.get("system", {})}
    second = make_submission(**{"command": ["solver", "a.dat"], **changes, "system": system})
    assert (first.key(is_exact=False) == second.key(is_exact=False)) == is_alike
    assert first.key(is_exact=True) != second.key(is_exact=True)
