"""Each rule names the settings that it has read, because another value for one of them may satisfy it."""

import pytest

from pytest_flux.instance.setting_table.conflicts import find_conflicts
from pytest_flux.instance.setting_table.generated import SettingsFields

SYSTEM = {"personality": "system"}


@pytest.mark.parametrize(
    ("values", "correction"),
    [
        ({"clock": "manual", "attrs": {"clock.mode": "auto"}}, {"attrs": {}}),
        ({"start_mode": "leader", "size": 2, "personality": "full"}, SYSTEM),
        ({"start_mode": "leader", "size": 2, "personality": "full"}, {"size": 1}),
        ({"hosts": "a,b", "size": 3}, {"size": 2}),
        ({"cluster": "site.toml", "personality": "job"}, {"personality": "full"}),
        ({"statedir": "state", "attrs": {"statedir": "other"}}, {"statedir": None}),
        ({"statedir": "state", "recovery": "dump.tar"}, {"recovery": False}),
        ({**SYSTEM, "hosts": "a"}, {"hosts": None}),
        ({**SYSTEM, "rundir": "run"}, {"personality": "full"}),
        ({**SYSTEM, "pmi_clique": "none"}, {"pmi_clique": "single"}),
        ({**SYSTEM, "recovery": True, "size": 2, "start_mode": "all"}, {"start_mode": "leader"}),
    ],
)
def test_conflict(values, correction):
    assert [names for names, _ in find_conflicts(SettingsFields(**values))] == [set(values)]
    assert list(find_conflicts(SettingsFields(**values | correction))) == []
