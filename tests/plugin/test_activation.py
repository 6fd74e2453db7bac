"""Features are registered in one way, and a mistake in their table cannot turn one off unnoticed."""

import re
from pathlib import Path

import pytest

from pytest_flux.plugin import activation

PLUGIN = Path(activation.__file__).parent
SOURCES = {
    ".".join(path.relative_to(PLUGIN).with_suffix("").parts): path.read_text(encoding="utf-8")
    for path in PLUGIN.glob("*/**/*.py")
}


def test_the_table_lists_exactly_the_modules_with_hooks():
    with_hooks = {
        name for name, text in SOURCES.items() if re.search(r"^(def pytest_|pytest_\w+ =)", text, re.MULTILINE)
    }
    assert set(activation.FEATURES) == with_hooks


def test_each_feature_has_triggers_that_can_happen(pytestconfig):
    events = {activation.ACTIVE, activation.INSTANCE, activation.USERS_FLUX, activation.INTERNAL_ERROR}
    for name, triggers in activation.FEATURES.items():
        assert triggers, name
        for each in triggers:
            assert each in (vars(pytestconfig.option) if isinstance(each, activation.Given) else events), name


def test_a_misspelled_setting_is_an_error():
    with pytest.raises(KeyError, match="repport"):
        activation.option("repport")


def test_no_feature_uses_the_plugin_manager_to_register():
    assert [name for name, text in SOURCES.items() if re.search(r"pluginmanager\.(un)?register\(", text)] == []


class Counter:
    def __init__(self, config):
        self.calls = 0

    def pytest_flux_after_last_test(self):
        self.calls += 1


def test_an_object_is_created_once_and_receives_hooks_until_it_is_removed(pytester):
    config = pytester.parseconfig()
    assert activation.find(config, Counter) is None
    counter = activation.plugin_of(config, Counter)
    assert activation.plugin_of(config, Counter) is activation.find(config, Counter) is counter
    with pytest.raises(ValueError, match="already registered"):
        activation.register(config, Counter(config))
    config.hook.pytest_flux_after_last_test(config=config)
    activation.unregister(config, Counter)
    config.hook.pytest_flux_after_last_test(config=config)
    assert (counter.calls, activation.find(config, Counter)) == (1, None)


@pytest.mark.slow
def test_the_log_of_hook_calls_has_no_variables(pytester, run_pytest, monkeypatch):
    monkeypatch.setenv("TOKEN_OF_USER", "not-for-the-log")
    pytester.makepyfile("def test_it(flux_instance): pass")
    run_pytest("--flux-broker=embedded", "--debug=calls.log").assert_outcomes(passed=1)
    log = (pytester.path / "calls.log").read_text()
    assert "pytest_flux_environ_changed" in log
    assert "not-for-the-log" not in log
