"""The values of the fields of `flux jobs`, and the format specs that they take."""

import pytest

from pytest_flux.client.resources import ResourceList
from pytest_flux.embedded.commands.format import Format
from pytest_flux.embedded.commands.jobs.instance_record import InstanceRecord
from pytest_flux.embedded.commands.jobs.job_record import JobRecord
from pytest_flux.embedded.commands.jobs.jobs import headings_for
from pytest_flux.protocol.job_state import RUN

STATES = {"depend": 1, "priority": 2, "sched": 4, "run": 8, "cleanup": 16, "inactive": 15, "total": 46}
STATS = {"job_states": STATES, "successful": 8, "failed": 1, "timeout": 2, "canceled": 4, "inactive_purged": 0}
NODES = {"version": 1, "execution": {"R_lite": [{"rank": "0-1", "children": {"core": "0"}}], "nodelist": ["n[0-1]"]}}


def show(form, instance=None, **values):
    record = JobRecord({"id": 1, "state": RUN, **values})
    record.instance = instance
    return Format(form, headings_for(form)).line(record)


@pytest.fixture
def nested():
    return InstanceRecord(STATS, ResourceList.decode({"all": NODES}))


@pytest.mark.parametrize(
    ("field", "expected"),
    [
        ("stats.pending", "7"),
        ("stats.running", "24"),
        ("stats.active", "31"),
        ("stats.failed", "7"),
        ("stats.timeout", "2"),
        ("stats", "PD:7 R:24 CD:8 F:7"),
        ("resources.free.nodelist", "n[0-1]"),
        ("resources.all.ranks", "0-1"),
        ("resources.down.nnodes", "0"),
    ],
)
def test_fields_of_an_instance(nested, field, expected):
    assert show(f"{{instance.{field}}}", nested) == expected


@pytest.mark.parametrize("field", ["stats.runing", "resources.idle.ncores", "resources.all.cores", "usage"])
def test_a_misspelled_field_fails_only_for_an_instance(nested, field):
    assert show(f"{{instance.{field}}}") == ""
    with pytest.raises(ValueError, match=f"instance.{field}"):
        show(f"{{instance.{field}}}", nested)


@pytest.mark.parametrize("form", ["{instance.stats.total:>3d}", "{user.step:3d}", "{sched.t_estimate:3.1f}"])
def test_a_missing_value_fits_a_spec_for_numbers(form):
    assert show(form) == "   "


@pytest.mark.parametrize("field", ["dependencies", "annotations", "user"])
def test_a_list_or_table_takes_a_width_only_as_text(field):
    values = {"dependencies": ["a"], "annotations": {"user": {"a": 1}}}
    assert len(show(f"{{{field}!s:>30}}", **values)) == len(show(f"{{{field}:>30h}}", **values)) == 30
    with pytest.raises(ValueError, match="convert the field with !s"):
        show(f"{{{field}:>30}}", **values)


def test_an_id_with_a_spec_is_a_number():
    line = show("{id} {id:>4} {id:x} {id!s:>4} {id.f58:>4} {id:>4h}", id=255)
    assert line.replace("ƒ", "f") == "f5Q  255 ff  f5Q  f5Q  f5Q"


def test_fields_of_a_uri():
    instance = {"annotations": {"user": {"uri": "local:///run/a"}}}
    assert show("{uri} {uri.local:.5}", **instance) == "local:///run/a local"
    with pytest.raises(ValueError, match="convert the field with !s"):
        show("{uri:>30}", **instance)
    with pytest.raises(ValueError, match="not an instance"):
        show("{uri.local}")
