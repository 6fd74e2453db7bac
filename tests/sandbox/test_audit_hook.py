"""The audit hook stays for all later tests, so it must cost them little."""

import sys
from types import FunctionType, SimpleNamespace

from pytest_flux.sandbox import link_guard


def test_the_hook_is_a_plain_function_that_skips_other_events(monkeypatch):
    hooks, events, guard = [], [], link_guard._Guard()
    monkeypatch.setattr(sys, "addaudithook", hooks.append)
    monkeypatch.setattr(link_guard, "wrap_functions", lambda: None)
    guard.add(SimpleNamespace(directory="/sandbox"), "/sandbox")
    [hook] = hooks
    assert isinstance(hook, FunctionType)
    guard._audit = lambda event, *_: events.append(event)
    hook("builtins.id", (1,))
    hook("os.remove", ("/sandbox/file", None))
    assert events == ["os.remove"]
