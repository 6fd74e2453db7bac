"""Keys that only some releases of flux-core accept."""

import pytest

import pytest_flux
from pytest_flux.embedded.broker.core.rejected_tables import check_tables
from pytest_flux.environment import site_environ


@pytest.mark.parametrize(
    ("table", "accepting", "rejecting", "words"),
    [
        ({"queues": {"a": {}, "b": {"parent": "a"}}}, "0.89.0", "0.88.0", r"queues\.b\.parent: .*flux-version"),
        ({"queues": {"a": {"hosts": "all"}}}, "0.91.0", "0.90.0", r"queues\.a\.hosts: .*flux-version"),
        ({"exec": {"sdexec-properties": {}}}, "0.89.0", "0.90.0", "sdexec-properties requires exec.service"),
        ({"exec": {"sdexec-constrain-resources": True}}, "0.89.0", "0.90.0", "resources requires exec.service"),
    ],
)
def test_the_release_decides_which_keys_are_valid(monkeypatch, table, accepting, rejecting, words):
    monkeypatch.setenv(site_environ.VERSION, accepting)
    check_tables(table, {})
    monkeypatch.setenv(site_environ.VERSION, rejecting)
    with pytest.raises(pytest_flux.FluxError, match=words):
        check_tables(table, {})
